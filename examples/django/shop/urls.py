from django.urls import path

from . import views

urlpatterns = [
    path("orders", views.create),
    path("orders/<int:pk>", views.show),
    path("orders/<int:pk>/pay", views.pay),
]
