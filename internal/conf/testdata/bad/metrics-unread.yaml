# line 8: metrics: set at least one of requests, errors, latency and limits; other metrics are not collected
schema: forestall.group/v1
id: shop
kind: service
driver: process
process: {command: [/bin/shop]}
home: east
metrics: {path: /metrics}
