"""The same deployment for Pontoon (and Traefik), HAProxy and nginx, as templates for proxybench.py.

Each has 1,000 hosts, TLS, a rate limit for each client, forwarded headers, the edits of three header
middlewares, and a JSON access log with the same fields. nginx has no metrics beyond its status counters.
"""

from __future__ import annotations

import json
from typing import Any

HOSTS = [*(f"site{number}.example" for number in range(997)), "localhost", "tls.example", "grpc.example"]
SERVICES = {"tls.example": "tls", "grpc.example": "grpc"}
TLS_PORT, GRPC_PORT = 20997, 20996
# High enough that no request is limited.
RATE = 1_000_000
# Given a choice, the proxies pick different curves for the key exchange.
CURVE = "X25519"

# Each field of Pontoon's log, with its nearest equivalent in HAProxy and in nginx.
LOG_FIELDS = [
    ("ClientAddr", "%ci:%cp", "$remote_addr:$remote_port"),
    ("ClientHost", "%ci", "$remote_addr"),
    ("ClientPort", "%cp", "$remote_port"),
    ("ClientUsername", "-", "-"),
    ("DownstreamContentSize", "%B", "$body_bytes_sent"),
    ("DownstreamStatus", "%ST", "$status"),
    ("Duration", "%Ta", "$request_time"),
    ("OriginContentSize", "%B", "$upstream_response_length"),
    ("OriginDuration", "%Tr", "$upstream_response_time"),
    ("OriginStatus", "%ST", "$upstream_status"),
    ("Overhead", "%Tc", "$upstream_connect_time"),
    ("RequestAddr", "%[var(txn.host),json(utf8s)]", "$http_host"),
    ("RequestContentSize", "%U", "$request_length"),
    ("RequestCount", "%rt", "$connection_requests"),
    ("RequestHost", "%[var(txn.host),json(utf8s)]", "$host"),
    ("RequestMethod", "%HM", "$request_method"),
    ("RequestPath", "%HU", "$request_uri"),
    ("RequestPort", "%fp", "$server_port"),
    ("RequestProtocol", "%HV", "$server_protocol"),
    ("RequestScheme", "https", "$scheme"),
    ("RetryAttempts", "%rc", "0"),
    ("RouterName", "%f", "$server_name"),
    ("ServiceAddr", "%si:%sp", "$upstream_addr"),
    ("ServiceName", "%b", "$proxy_host"),
    ("ServiceURL", "%s", "http://$upstream_addr"),
    ("StartLocal", "%trl", "$time_iso8601"),
    ("StartUTC", "%trg", "$msec"),
    ("TLSCipher", "%sslc", "$ssl_cipher"),
    ("TLSVersion", "%sslv", "$ssl_protocol"),
    ("entryPointName", "secure", "secure"),
    ("level", "info", "info"),
    ("msg", "", ""),
    ("time", "%Ts", "$time_iso8601"),
]
HEADER_MIDDLEWARES = {
    "to-server": {"customRequestHeaders": {"X-Tenant": "blue", "X-Debug": ""}},
    "to-client": {"customResponseHeaders": {"X-Served-By": "edge", "X-Powered-By": ""}},
    "security": {"frameDeny": True, "contentTypeNosniff": True, "referrerPolicy": "no-referrer"},
}
RESPONSE_HEADERS = {
    "X-Served-By": "edge",
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
}


def service_of(host: str) -> str:
    return SERVICES.get(host, "plain")


def log_format(column: int) -> str:
    return json.dumps({field[0]: field[column] for field in LOG_FIELDS}, separators=(",", ":"))


def pontoon(
    *, log: str | None, headers: bool = True, http3: bool = False, fields: bool = True
) -> str:
    """`log` is the path of the access log, which must be outside the directory that the file provider watches."""
    middlewares: dict[str, Any] = {"limit": {"rateLimit": {"average": RATE, "burst": RATE}}}
    if headers:
        middlewares |= {name: {"headers": options} for name, options in HEADER_MIDDLEWARES.items()}
    common = {"entryPoints": ["secure"], "middlewares": list(middlewares), "tls": {}}
    routers = {host.split(".")[0]: {"rule": f"Host(`{host}`)", "service": service_of(host), **common} for host in HOSTS}
    routers["ready"] = {"rule": "Path(`/`)", "service": "plain", "entryPoints": ["web"]}
    urls = {
        "plain": ["http://127.0.0.1:{backend}", "http://localhost:{backend}"],
        "tls": [f"https://127.0.0.1:{TLS_PORT}"],
        "grpc": [f"h2c://127.0.0.1:{GRPC_PORT}"],
    }
    services = {name: {"loadBalancer": {"servers": [{"url": url} for url in urls[name]]}} for name in urls}
    entry_points = {
        "web": {"address": "127.0.0.1:{http}"},
        "secure": {"address": "127.0.0.1:{https}", **({"http3": {}} if http3 else {})},
        "traefik": {"address": "127.0.0.1:0"},
    }
    whole = {
        "global": {"checkNewVersion": False},
        "entryPoints": entry_points,
        "metrics": {"prometheus": {"addRoutersLabels": True}},
        "serversTransport": {"rootCAs": ["{cert}"]},
        "providers": {"file": {"filename": "{dir}/config.yml"}},
        "http": {"routers": routers, "middlewares": middlewares, "services": services},
        "tls": {
            "options": {"default": {"curvePreferences": [CURVE]}},
            "stores": {"default": {"defaultCertificate": {"certFile": "{cert}", "keyFile": "{key}"}}},
        },
    }
    if log:
        dropped = {} if fields else {"fields": {"defaultMode": "drop"}}
        whole["accessLog"] = {"filePath": log, "format": "json", **dropped}
    return json.dumps(whole, indent=1)


def haproxy_map() -> str:
    return "".join(f"{host} {service_of(host)}\n" for host in HOSTS)


def haproxy(map_path: str) -> str:
    """It cannot write a file itself, so it logs to standard output, as in a container."""
    edits = "".join(f"    http-response set-header {name} {value}\n" for name, value in RESPONSE_HEADERS.items())
    return f"""
global
    nbthread {{threads}}
    maxconn {{maxconn}}
    ssl-default-bind-curves {CURVE}
defaults
    mode http
    timeout connect 5s
    timeout client 120s
    timeout server 120s
    http-reuse always
    option forwardfor
frontend ready
    bind 127.0.0.1:{{http}}
    default_backend plain
frontend secure
    bind 127.0.0.1:{{https}} ssl crt {{pem}} alpn h2,http/1.1
    log stdout len 4096 format raw local0
    log-format '{log_format(1)}'
    stick-table type ip size 64k expire 10s store http_req_rate(1s)
    http-request track-sc0 src
    http-request deny deny_status 429 if {{ sc_http_req_rate(0) gt {RATE} }}
    http-request set-var(txn.host) req.hdr(host)
    http-request set-header X-Real-Ip %[src]
    http-request set-header X-Forwarded-Host %[var(txn.host)]
    http-request set-header X-Forwarded-Port %[dst_port]
    http-request set-header X-Forwarded-Server bench
    http-request set-header X-Forwarded-Proto https
    http-request set-header X-Tenant blue
    http-request del-header X-Debug
    http-response del-header X-Powered-By
{edits}
    use_backend %[var(txn.host),field(1,:),lower,map({map_path})]
backend plain
    server one 127.0.0.1:{{backend}}
    server two 127.0.0.1:{{backend}}
backend tls
    server one 127.0.0.1:{TLS_PORT} ssl ca-file {{cert}}
backend grpc
    server one 127.0.0.1:{GRPC_PORT} proto h2
"""


def nginx_with(http: str) -> str:
    modules = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    paths = "".join(f"{module}_temp_path {{dir}}/{module};" for module in modules)
    return f"""
user root; worker_processes {{threads}}; error_log {{dir}}/error.log crit; pid {{dir}}/nginx.pid;
events {{ worker_connections 16384; multi_accept on; }}
http {{
    {paths}
    keepalive_requests 1000000000; server_tokens off;
    ssl_certificate {{cert}}; ssl_certificate_key {{key}}; ssl_ecdh_curve {CURVE};
    {http}
}}
"""


def nginx(log: str) -> str:
    headers = {
        "Host": "$http_host",
        "X-Forwarded-For": "$proxy_add_x_forwarded_for",
        "X-Real-Ip": "$remote_addr",
        "X-Forwarded-Host": "$http_host",
        "X-Forwarded-Port": "$server_port",
        "X-Forwarded-Proto": "$scheme",
        "X-Forwarded-Server": "bench",
        "X-Tenant": "blue",
        "X-Debug": '""',
        "Connection": '""',
    }
    passes = {"plain": "proxy_pass http://plain", "tls": "proxy_pass https://tls", "grpc": "grpc_pass grpc"}
    listen = "listen 127.0.0.1:{https} ssl;"
    pool = "keepalive 1024; keepalive_requests 1000000000;"
    lines = [
        f"log_format json escape=json '{log_format(2)}'; access_log {log} json buffer=64k flush=1s;",
        f"limit_req_zone $binary_remote_addr zone=limit:10m rate={RATE}r/s; limit_req zone=limit burst={RATE} nodelay;",
        "http2 on; server_names_hash_max_size 8192; proxy_http_version 1.1; proxy_hide_header X-Powered-By;",
        *(f"{kind}_set_header {name} {value};" for kind in ("proxy", "grpc") for name, value in headers.items()),
        *(f"add_header {name} {value} always;" for name, value in RESPONSE_HEADERS.items()),
        f"upstream plain {{ server 127.0.0.1:{{backend}}; server 127.0.0.1:{{backend}}; {pool} }}",
        f"upstream tls {{ server 127.0.0.1:{TLS_PORT}; {pool} }}",
        f"upstream grpc {{ server 127.0.0.1:{GRPC_PORT}; {pool} }}",
        "server { listen 127.0.0.1:{http}; access_log off; location / { proxy_pass http://plain; } }",
        *(f"server {{ {listen} server_name {host}; location / {{ {passes[service_of(host)]}; }} }}" for host in HOSTS),
    ]
    return nginx_with("\n".join(lines))


def tls_upstream() -> str:
    server = f"listen 127.0.0.1:{{http}}; listen 127.0.0.1:{TLS_PORT} ssl; return 200 {'x' * 1024};"
    return nginx_with(f"access_log off; server {{ {server} }}")
