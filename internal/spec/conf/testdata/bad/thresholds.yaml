# line 10: policy.preprovision: 90: must be in [1, activate (60)), so that a standby is ready before it is needed
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
process: {command: [/bin/true]}
policy:
  activate: 60
  preprovision: 90
