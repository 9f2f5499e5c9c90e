"""Takes mail and requests by TLS, and prints each as a line of JSON. Needs the package python3-aiosmtpd.

sink.py CERTIFICATE KEY: the first line has the two ports.
"""
import asyncio
import email
import email.policy
import http.server
import json
import ssl
import sys
import threading

from aiosmtpd.smtp import SMTP, AuthResult


def say(**line):
    print(json.dumps(line), flush=True)


class Mail:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("gone@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        headers = {name.lower(): str(value) for name, value in mail.items()}
        say(headers=headers, readers=envelope.rcpt_tos, body=mail.get_content(), tls=session.ssl is not None)
        return "250 taken"


def login(server, session, envelope, mechanism, data):
    is_right = (data.login, data.password) == (b"pgha", b"pass word")
    # What is not handled here, the server answers itself.
    return AuthResult(success=is_right, handled=is_right)


class Post(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        headers = {name.lower(): value for name, value in self.headers.items()}
        say(headers=headers, path=self.path, body=body)
        self.send_response(int(self.path.rpartition("/")[2]))
        self.send_header("Location", "/elsewhere")
        self.end_headers()
        self.wfile.write(b"this is\nthe answer")

    def log_message(self, *_):
        pass


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(sys.argv[1], sys.argv[2])
web = http.server.HTTPServer(("127.0.0.1", 0), Post)
web.socket = tls.wrap_socket(web.socket, server_side=True)
threading.Thread(target=web.serve_forever, daemon=True).start()


async def serve():
    def session():
        return SMTP(Mail(), hostname="sink", tls_context=tls, auth_required=True, authenticator=login)

    mail = await asyncio.get_running_loop().create_server(session, "127.0.0.1", 0)
    say(mail=mail.sockets[0].getsockname()[1], web=web.server_port)
    await mail.serve_forever()


asyncio.run(serve())
