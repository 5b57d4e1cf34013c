# line 8: listen.protocol: http: use tcp or set writer_policy: multi; the HTTP router does not support single-writer groups
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
process: {command: [/bin/true]}
listen: {address: "127.0.0.1:8088", protocol: http}
