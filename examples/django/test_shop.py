from datetime import timedelta
from unittest import mock

import pytest
from django.tasks import TaskResultStatus, default_task_backend
from django.test import Client
from django.utils import timezone
from shop.models import Order
from shop.tasks import delete_unpaid_orders, send_invoice, send_reminder

import millrace
from millrace.testing import working

pytestmark = pytest.mark.usefixtures("millrace_client")  # an empty broker for each test


def place_order(client: Client) -> Order:
    client.post("/orders", {"email": "ada@example.com", "cents": 750})
    return Order.objects.latest("pk")


def test_an_order_gets_an_invoice(client: Client) -> None:
    order = place_order(client)
    assert client.get(f"/orders/{order.pk}").json()["invoice"] == "READY"
    with mock.patch("shop.mail.send") as send, working(default_task_backend):
        send_invoice.wait_result(order.invoice_id, timeout=60)
    send.assert_called_once_with("ada@example.com", "Invoice INV-00001: 7.50 EUR")
    assert client.get(f"/orders/{order.pk}").json()["invoice"] == "INV-00001"


def test_paying_cancels_the_reminder_and_enqueues_one_receipt(client: Client, millrace_client: millrace.Client) -> None:
    order = place_order(client)
    for _ in range(2):
        client.post(f"/orders/{order.pk}/pay")
    assert send_reminder.get_result(order.reminder_id).status == TaskResultStatus.FAILED
    calls = [message.json()["task"] for message in millrace_client.read("shop.mail").messages]
    assert calls == ["shop.tasks.send_receipt"]


def test_old_unpaid_orders_are_deleted(client: Client) -> None:
    old, recent = place_order(client), place_order(client)
    Order.objects.filter(pk=old.pk).update(created_at=timezone.now() - timedelta(days=31))
    assert delete_unpaid_orders.call(days=30) == 1
    assert Order.objects.get() == recent
