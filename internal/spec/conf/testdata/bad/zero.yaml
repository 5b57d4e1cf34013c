# line 10: policy.cool_down: 0s: zero would be replaced by the default (1h); omit the key, or use another value
# line 11: policy.on_failure.restarts: 0: zero would be replaced by the default (2); omit the key, or use another value
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
process: {command: [/bin/true]}
policy:
  cool_down: 0s
  on_failure: {restarts: 0, grace: 1s}
  drill_age: 0s
  spend_limit: 0
