DEBUG = True
SECRET_KEY = "only for this example"
ROOT_URLCONF = "shop.urls"

INSTALLED_APPS = ["millrace.django", "shop"]
TASKS = {"default": {"BACKEND": "millrace.django.Backend"}}
