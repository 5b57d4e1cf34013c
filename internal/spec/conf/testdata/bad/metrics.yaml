# line 9: metrics.path: metrics: use a path beginning with /, such as /metrics
# line 10: metrics.limits[0]: shop_queue: name a gauge, and a limit above 0 that it must not reach
schema: forestall.group/v1
id: shop
kind: service
driver: process
process: {command: [/bin/shop]}
home: east
metrics: {path: metrics,
          limits: [{metric: shop_queue}]}
