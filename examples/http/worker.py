"""Works the queue "workers" of the topic "jobs". Usage: python3 worker.py [URL]

Copy this file and replace send_mail. It runs one job at a time; start more processes for more. The worker outlasts
restarts of the broker and extends the lease while a job runs. On SIGTERM or Ctrl-C it finishes the job and exits; a
second signal ends it at once. A job can run more than once. MILLRACE_TOKEN holds the token, if the broker needs one.
"""
import http.client, json, logging, os, random, signal, socket, sys, threading, time, urllib.error, urllib.request

WAIT = 5  # seconds of one receive, and so the longest that an idle worker takes to stop
TIMEOUT = 10  # seconds for the broker to answer
JOB_LIMIT = 600  # seconds for which a lease is extended; a job that hangs then goes to another worker

log = logging.getLogger("worker")


def send_mail(message):
    """Does one job. After an exception it is retried with backoff, and dead-lettered after 5 attempts."""
    print("sending mail to", json.loads(message["value"])["to"], flush=True)


class Refused(Exception):
    """The broker refused a request, and would refuse it again."""


class Worker:
    def __init__(self, queue_url, handle):
        self.queue_url, self.handle, self.stopping = queue_url, handle, False
        self.headers = {"Content-Type": "application/json"}
        if token := os.environ.get("MILLRACE_TOKEN"):
            self.headers["Authorization"] = "Bearer " + token

    def post(self, verb, body, give_up, timeout=TIMEOUT):
        """Repeats a request until the broker answers it. Returns None if give_up() is true after a failure."""
        request = urllib.request.Request(f"{self.queue_url}/{verb}", json.dumps(body).encode(), self.headers)
        pause = 0.1
        while True:
            try:
                try:
                    with urllib.request.urlopen(request, timeout=timeout) as response:
                        return json.load(response)
                except urllib.error.HTTPError as error:
                    with error:
                        if error.code not in (408, 429) and error.code < 500:
                            raise Refused(f"{verb}: {error.read().decode(errors='replace')}") from None
                    raise
            except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
                log.warning("%s failed: %s", verb, error)
            time.sleep(random.uniform(pause / 2, pause))
            pause = min(2 * pause, 2)
            if give_up():
                return None

    def run(self):
        for number in signal.SIGTERM, signal.SIGINT:
            signal.signal(number, self.stop)
        # One message at a time: the lease of a message that waits in a batch would run out.
        receive = {"wait": f"{WAIT}s", "consumer": f"{socket.gethostname()}-{os.getpid()}"}
        while not self.stopping:
            answer = self.post("receive", receive, lambda: self.stopping, WAIT + TIMEOUT)
            for message in answer["messages"] if answer else []:
                self.process(message, answer["visibility_seconds"])

    def stop(self, *_):
        self.stopping = True
        for number in signal.SIGTERM, signal.SIGINT:
            signal.signal(number, signal.SIG_DFL)
        os.write(2, b"stopping\n")  # logging is not safe in a signal handler

    def process(self, message, visibility):
        verb, body = "ack", {"receipts": [message["receipt"]]}
        if self.stopping:  # it arrived after the signal; a release uses no attempt
            verb = "release"
        else:
            done = threading.Event()
            threading.Thread(target=self.extend, args=(dict(body), visibility, done), daemon=True).start()
            try:
                self.handle(message)
            except Exception as error:
                log.exception("attempt %d of a job failed", message["attempt"])
                verb, body["reason"] = "nack", repr(error)[:1024]
            finally:
                done.set()
        lease_end = time.monotonic() + visibility
        try:
            if self.post(verb, body, lambda: time.monotonic() > lease_end + TIMEOUT) is None:
                log.warning("the broker is unreachable, so the job may run again")
        except Refused as error:  # LEASE_LOST also follows an ack whose first answer was lost
            log.warning("the job may run again: %s", error)

    def extend(self, body, visibility, done):
        limit = time.monotonic() + JOB_LIMIT
        try:
            while not done.wait(visibility / 3) and time.monotonic() < limit:
                self.post("extend", body, done.is_set)
        except Refused as error:
            if not done.is_set():
                log.warning("the job may run twice: %s", error)


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(message)s")
    url = sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:7680"
    try:
        Worker(url.rstrip("/") + "/v1/topics/jobs/queues/workers", send_mail).run()
    except Refused as error:
        sys.exit(str(error))
