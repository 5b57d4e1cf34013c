schema: forestall.group/v1
id: orders
kind: service
driver: process
writer_policy: multi
home: east
process: {command: [/usr/local/bin/orders, "${address}"]}
standbys: [{environment: west}]
policy: {autonomy: auto}
