from django.tasks import task


@task
def moved() -> str:
    return "moved"
