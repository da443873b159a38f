from datetime import timedelta

from django.conf import settings
from django.utils import timezone

from millrace import Schedule
from millrace.django import task

from . import mail
from .models import Order


# It had another name in an earlier release, whose calls may still be waiting.
@task(job_timeout="1m", aliases=["shop.tasks.bill"])
def send_invoice(order_id: int) -> str:
    order = Order.objects.get(pk=order_id)
    number = f"INV-{order.pk:05}"
    mail.send(order.email, f"Invoice {number}: {order.cents / 100:.2f} EUR")
    return number


@task(queue_name="mail", job_timeout="30s")
def send_reminder(order_id: int) -> None:
    for order in Order.objects.filter(pk=order_id, paid=False):
        mail.send(order.email, f"Order {order.pk} is still unpaid.")


@task(queue_name="mail", job_timeout="30s")
def send_receipt(order_id: int) -> None:
    mail.send(Order.objects.get(pk=order_id).email, f"Thank you for paying order {order_id}.")


@task(priority=-50)
def delete_unpaid_orders(days: int) -> int:
    deleted, _ = Order.objects.filter(paid=False, created_at__lt=timezone.now() - timedelta(days=days)).delete()
    return deleted


delete_unpaid_orders.schedule(Schedule("nightly-cleanup", cron="30 3 * * *", zone=settings.TIME_ZONE), days=30)
