# line 9: policy.activate: 140: use a number in [1, 100]
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
process: {command: [/bin/true]}
policy:
  activate: 140
