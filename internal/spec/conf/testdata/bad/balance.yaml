# line 8: listen.balance: adaptive: remove this field or set writer_policy: multi; a single-writer group has only one active endpoint
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
process: {command: [/bin/true]}
listen: {address: "127.0.0.1:8088", balance: adaptive}
