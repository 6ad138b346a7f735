"""A configuration for `openssl ca`, and a check of whether a port accepts a certificate."""

import socket
import ssl

CONFIG = "[ca]\ndefault_ca=it\n[it]\ndatabase={name}.index\ncrlnumber={name}.number\ndefault_md=sha256\ndefault_crl_days=9\n"


def responds(port, certificate, request):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(certificate)
    with socket.create_connection(("127.0.0.1", port), timeout=10) as plain:
        try:
            with context.wrap_socket(plain) as tls:
                tls.sendall(request)
                return tls.recv(100) != b""
        except (ssl.SSLError, ConnectionError):
            return False
