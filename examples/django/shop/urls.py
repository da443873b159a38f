from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBadRequest, JsonResponse
from django.shortcuts import redirect
from django.tasks import TaskResultStatus
from django.tasks.exceptions import TaskResultDoesNotExist
from django.urls import path

from .tasks import quote


def create(request: HttpRequest) -> HttpResponse:
    try:
        quantity = int(request.POST.get("quantity", ""))
    except ValueError:
        return HttpResponseBadRequest("POST a quantity")
    return redirect(show, quote.enqueue(quantity).id)


def show(request: HttpRequest, id: str) -> HttpResponse:
    try:
        result = quote.get_result(id)
    except TaskResultDoesNotExist:
        raise Http404 from None
    cents = result.return_value if result.status == TaskResultStatus.SUCCESSFUL else None
    return JsonResponse({"status": result.status, "cents": cents})


urlpatterns = [path("quotes", create), path("quotes/<id>", show)]
