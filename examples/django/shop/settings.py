from pathlib import Path

BASE_DIR = Path(__file__).resolve().parent.parent

DEBUG = True
SECRET_KEY = "only for this example"
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["millrace.django", "shop"]
TIME_ZONE = "Europe/Berlin"

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": BASE_DIR / "shop.sqlite3",
        "ATOMIC_REQUESTS": True,
        "OPTIONS": {"transaction_mode": "IMMEDIATE"},  # requests and workers wait for each other's writes
        "TEST": {"NAME": BASE_DIR / "test.sqlite3"},  # a file, because the worker's thread has its own connection
    }
}

TASKS = {
    "default": {
        "BACKEND": "millrace.django.Backend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {
            "PREFIX": "shop",
            "ON_COMMIT": True,
            "TOPIC_SETTINGS": {"default": {"partitions": 4}},
            "QUEUE_SETTINGS": {"default": {"fair": True}, "mail": {"rate": "5/s"}},
        },
    }
}
