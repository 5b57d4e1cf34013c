# line 8: metrics.path: give the path of the workload's metrics endpoint, such as /metrics
schema: forestall.group/v1
id: shop
kind: service
driver: process
process: {command: [/bin/shop]}
home: east
metrics: {requests: shop_requests_total}
