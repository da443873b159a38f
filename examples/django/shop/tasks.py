from django.tasks import task


@task
def quote(quantity: int) -> int:
    return 250 * quantity
