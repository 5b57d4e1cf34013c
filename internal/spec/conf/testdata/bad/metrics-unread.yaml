# line 8: metrics.errors: sum(errors): use a metric name with optional labels, such as http_requests_total{code=~"5.."}, without functions or operators
schema: forestall.group/v1
id: shop
kind: service
driver: process
process: {command: [/bin/shop]}
home: east
metrics: {path: /metrics, errors: sum(errors)}
