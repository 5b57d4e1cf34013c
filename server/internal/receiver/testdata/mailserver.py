"""Usage: mailserver.py plain|starttls|smtps PEM

Receives mail with aiosmtpd on a loopback port. Prints the port, and then a line of JSON for each mail.
The password is "right". A login without TLS is offered, and ends the program.
"""

import asyncio
import email
import email.policy
import json
import os
import ssl
import sys

from aiosmtpd.smtp import SMTP, AuthResult

mode, pem = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(pem)


def encrypted(server):
    return server.transport.get_extra_info("ssl_object") is not None


def login(server, session, envelope, mechanism, data):
    if not encrypted(server):
        os._exit(1)
    return AuthResult(success=data.password == b"right", handled=False)


class Handler:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("gone"):
            return "550 5.1.1 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        if "spam" in mail.get_content():
            return "550 content rejected"
        print(json.dumps({
            "From": envelope.mail_from, "To": envelope.rcpt_tos, "TLS": encrypted(server), "Login": bool(session.authenticated),
            "Headers": {k: str(v) for k, v in mail.items()}, "Body": mail.get_content(),
        }), flush=True)
        return "250 OK"


async def main():
    server = await asyncio.get_running_loop().create_server(
        lambda: SMTP(Handler(), hostname="test", authenticator=login, auth_require_tls=False, tls_context=context if mode == "starttls" else None),
        "127.0.0.1", 0, ssl=context if mode == "smtps" else None)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


asyncio.run(main())
