"""A client's addresses, login and TLS settings, from its arguments and the environment."""

import base64
import codecs
import contextlib
import ipaddress
import os
import re
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from ._threads import log
from ._types import Fields

MAX_SECRET = 4096  # bytes
REREAD_AFTER = 1.0  # seconds

Authorization = Callable[[], str]
"""Returns the present value of the header, or an empty string."""

LOGIN_VARIABLES = "MILLRACE_TOKEN", "MILLRACE_TOKEN_FILE", "MILLRACE_USER", "MILLRACE_PASSWORD_FILE"
TLS_VARIABLES = "MILLRACE_TLS_CA", "MILLRACE_CLIENT_CERT", "MILLRACE_CLIENT_KEY"
VARIABLES = *LOGIN_VARIABLES, *TLS_VARIABLES, "MILLRACE_INSECURE_LOGIN"


@dataclass(frozen=True)
class Access:
    urls: Sequence[str]
    authorization: Authorization
    tls: ssl.SSLContext | None
    given_token: str | None = field(repr=False)  # None = the login comes from a file
    has_given_tls: bool
    variables: Mapping[str, str] = field(repr=False)  # of the environment, as they were

    def portable(self) -> Fields:
        """Returns JSON data for `from_portable` in another process.

        Of a context that the program has given, only the authorities can be read, and no client certificate.
        """
        trust = None
        if self.tls and self.has_given_tls:
            authorities = "".join(map(ssl.DER_cert_to_PEM_cert, self.tls.get_ca_certs(binary_form=True)))
            trust = [authorities, self.tls.check_hostname, self.tls.verify_mode, self.tls.verify_flags]
        return {"urls": self.urls, "token": self.given_token, "trust": trust, "variables": self.variables}


def from_portable(data: Fields) -> Access:
    """Changes the environment of this process to that of the original."""
    for name in VARIABLES:
        os.environ[name] = data["variables"].get(name, "")
    tls = None
    if data["trust"]:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        authorities, tls.check_hostname, tls.verify_mode, tls.verify_flags = data["trust"]
        if authorities:
            tls.load_verify_locations(cadata=authorities)
    return resolve(data["urls"], data["token"], tls)


def resolve(urls: str | Sequence[str] | None, token: str | None, tls: ssl.SSLContext | None) -> Access:
    """Fills in from the environment what the arguments leave out."""
    if urls is None:
        urls = os.environ.get("MILLRACE_URL", "http://127.0.0.1:7680")
    urls = urls.replace(",", " ").split() if isinstance(urls, str) else [url.strip() for url in urls]
    if token is None:
        token = os.environ.get("MILLRACE_TOKEN") or None
    if tls and token is None:  # it may have a client certificate, whose user a login from a file would replace
        _warn_of_unused_login()
        token = ""
    authorization = _login_from_file() if token is None else bearer(token)
    if authorization():
        _refuse_clear_text(urls)
    has_given_tls = isinstance(tls, ssl.SSLContext)
    if not tls and any(urlsplit(url).scheme == "https" for url in urls):
        tls = _tls_context()
    variables = {name: os.environ[name] for name in VARIABLES if name in os.environ}
    return Access(urls, authorization, tls, token, has_given_tls, variables)


def bearer(token: str) -> Authorization:
    header = _bearer_header(token)
    return lambda: header


def _bearer_header(token: str) -> str:
    token = token.strip()
    if not token.isprintable():
        raise ValueError("the token contains a control character")
    return f"Bearer {token}" if token else ""


def _warn_of_unused_login() -> None:
    for variable in ("MILLRACE_TOKEN_FILE", "MILLRACE_PASSWORD_FILE"):
        if os.environ.get(variable):
            log.warning("%s is ignored because of ssl=; pass token=, or set MILLRACE_TLS_CA instead of ssl=", variable)


def _login_from_file() -> Authorization:
    if os.environ.get("MILLRACE_TOKEN_FILE"):
        return _SecretFile("MILLRACE_TOKEN_FILE", _bearer_header)
    user = os.environ.get("MILLRACE_USER")
    if not (user and os.environ.get("MILLRACE_PASSWORD_FILE")):
        return bearer("")
    return _SecretFile("MILLRACE_PASSWORD_FILE", lambda password: _basic_header(user, password))


def _basic_header(user: str, password: str) -> str:
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def _refuse_clear_text(urls: Sequence[str]) -> None:
    """Anyone who sees a token or a password can use it."""
    if os.environ.get("MILLRACE_INSECURE_LOGIN") == "on":
        return
    for parts in map(urlsplit, urls):
        if parts.scheme == "http" and parts.hostname and not _is_loopback(parts.hostname):
            raise ValueError(
                f"a token or password would reach {parts.hostname} in clear text: use https://, "
                "or set MILLRACE_INSECURE_LOGIN=on if a service mesh encrypts the connection"
            )


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


class _SecretFile:
    """An Authorization from the file that a variable names. It follows the file, so that a secret can be renewed."""

    def __init__(self, variable: str, to_header: Callable[[str], str]) -> None:
        self._path = os.path.abspath(os.environ[variable])
        self._to_header = to_header
        self._read_at = time.monotonic()
        try:
            self._header = self._read()
        except (OSError, ValueError) as error:
            raise ValueError(f"{variable}: {error}") from error

    def __call__(self) -> str:
        now = time.monotonic()
        if now >= self._read_at + REREAD_AFTER:
            self._read_at = now
            with contextlib.suppress(OSError, ValueError):  # the file may be in the middle of its replacement
                self._header = self._read()
        return self._header

    def _read(self) -> str:
        with open(self._path, "rb") as file:
            data = file.read(MAX_SECRET + 1)
        if len(data) > MAX_SECRET:
            raise ValueError(f"{self._path} has more than {MAX_SECRET} bytes")
        line = re.split("[\r\n]", _decode(data))[0]
        if not line.strip():
            raise ValueError(f"{self._path} has an empty first line")
        return self._to_header(line)


def _decode(data: bytes) -> str:
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return data.decode("utf-16" if is_utf16 else "utf-8-sig")


def _tls_context() -> ssl.SSLContext | None:
    """The authority is trusted besides those of the system, which a load balancer's certificate may need."""
    authority, certificate, key = (os.environ.get(name, "") for name in TLS_VARIABLES)
    if authority == "system":
        authority = ""
    if bool(certificate) != bool(key):
        raise ValueError("MILLRACE_CLIENT_CERT and MILLRACE_CLIENT_KEY must be set together")
    if not (authority or certificate):
        return None
    context = ssl.create_default_context()
    try:
        if authority:
            with open(authority, "rb") as file:
                context.load_verify_locations(cadata=_decode(file.read()).encode("ascii", "ignore").decode())
    except (OSError, ValueError) as error:
        raise ValueError(f"MILLRACE_TLS_CA: cannot load {authority}: {error}") from error
    try:
        if certificate:
            context.load_cert_chain(certificate, key)
    except OSError as error:
        raise ValueError(f"MILLRACE_CLIENT_CERT: cannot load {certificate} with {key}: {error}") from error
    return context
