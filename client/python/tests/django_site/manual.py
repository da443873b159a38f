import millrace
from millrace.django import task


@task
def square(n: int) -> int:
    return n * n


@task
def total() -> int:
    return sum(square.result_of(part) for part in millrace.current_job().parts)


@task
def sum_squares(numbers: list[int]) -> millrace.Batch[int]:
    return millrace.Batch([square.bind(n) for n in numbers], total.bind())
