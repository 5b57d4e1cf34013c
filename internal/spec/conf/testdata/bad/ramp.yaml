# line 12: policy.suspicion.k: 9: use a number in [1, 5]
# line 13: policy.canary.weight: 80: use a number in [1, 50]
# line 11: policy.ramp.steps[1]: 20: use increasing percentages that end with 100
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
process: {command: [/bin/true]}
policy:
  ramp: {steps: [50, 20]}
  suspicion: {k: 9, m: 5}
  canary: {weight: 80}
