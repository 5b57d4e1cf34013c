# line 8: polcy: there is no such key: did you mean policy?
# line 5: kind: pod: use one of vm, database, network, service
schema: forestall.group/v1
id: shop
kind: pod
driver: process
home: east
polcy: {autonomy: auto}
process: {command: [/bin/true]}
