import sys

import millrace


def send_mail(job: millrace.Job) -> str:
    print(f"sending mail to {job.json()['to']}", flush=True)
    return "sent"


client = millrace.Client()
client.ensure_queue("emails", "mailer", visibility="10s", max_attempts=10)
if addresses := sys.argv[1:]:
    jobs = [client.publish("emails", {"to": to}, id=f"welcome-{to}") for to in addresses]
    for job in jobs:
        print(client.wait("emails", "mailer", job).result)
else:
    client.work("emails", "mailer", send_mail, concurrency=8)
