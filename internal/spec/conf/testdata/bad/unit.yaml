# line 10: depends_on[1]: shop: use the valid name of another group, without duplicates
# line 10: depends_on[2]: orders: use the valid name of another group, without duplicates
# line 10: depends_on: [orders shop orders]: remove depends_on or use instances: 1; groups with several instances cannot have dependencies
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
writer_policy: multi
depends_on: [orders, shop, orders]
instances: 2
process: {command: [/bin/true]}
