import contextlib
from datetime import timedelta

from django import forms
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect
from django.tasks import TaskResultStatus
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone
from django.views.decorators.http import require_GET, require_POST

from .models import Order
from .tasks import send_invoice, send_receipt, send_reminder


class OrderForm(forms.Form):
    email = forms.EmailField()
    cents = forms.IntegerField(min_value=1, max_value=1_000_000)


@require_POST
def create(request: HttpRequest) -> HttpResponse:
    form = OrderForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors.get_json_data(), status=400)
    order = Order.objects.create(**form.cleaned_data)
    # Both calls are published when the request commits, but their IDs can be saved now.
    # With the key, customers take turns, so one with many orders does not delay the others.
    order.invoice_id = send_invoice.using(key=order.email).enqueue(order.pk).id
    order.reminder_id = send_reminder.using(run_after=timezone.now() + timedelta(days=3)).enqueue(order.pk).id
    order.save()
    return redirect(show, order.pk)


@require_GET
def show(request: HttpRequest, pk: int) -> HttpResponse:
    order = get_object_or_404(Order, pk=pk)
    try:
        result = send_invoice.get_result(order.invoice_id)
        invoice = result.return_value if result.status == TaskResultStatus.SUCCESSFUL else result.status
    except TaskResultDoesNotExist:  # retention has removed it
        invoice = None
    return JsonResponse({"paid": order.paid, "invoice": invoice})


@require_POST
def pay(request: HttpRequest, pk: int) -> HttpResponse:
    """The payment provider calls this, sometimes twice. The ID makes sure that one receipt is sent."""
    order = get_object_or_404(Order, pk=pk)
    order.paid = True
    order.save()
    send_receipt.using(id=f"receipt-{order.pk}").enqueue(order.pk)
    with contextlib.suppress(TaskResultDoesNotExist):
        send_reminder.cancel(order.reminder_id)
    return redirect(show, order.pk)
