# line 9: standbys: use a list, such as [a, b]
# line 10: instances: many: use a whole number without a unit
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
process: {command: [/bin/true]}
standbys: {environment: west}
instances: many
