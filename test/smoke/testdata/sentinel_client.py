"""An application that finds Redis through Sentinel, with redis-py.

Usage: sentinel_client.py write|replica PASSWORD SENTINEL_PASSWORD CA_FILE PORT...
"""
import sys
import time

import redis

action, password, sentinel_password, ca_file, *ports = sys.argv[1:]
options = {"socket_timeout": 5}
if ca_file:
    options.update(ssl=True, ssl_ca_certs=ca_file)
sentinel = redis.Sentinel(
    [("127.0.0.1", int(port)) for port in ports],
    sentinel_kwargs=dict(options, password=sentinel_password),
    password=password,
    **options,
)

if action == "replica":
    print(sentinel.slave_for("mymaster").info("server")["tcp_port"])
    sys.exit()

primary = sentinel.master_for("mymaster")
number = 0
while True:
    try:
        primary.sadd("redis-py", number)
        number += 1
        print("ok", flush=True)
    except redis.RedisError as error:
        print(type(error).__name__, flush=True)
    time.sleep(0.005)
