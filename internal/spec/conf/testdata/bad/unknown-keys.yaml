# line 9: polcy: there is no such key: did you mean policy?
# line 11: probes[0].typ: there is no such key: did you mean type?
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
process: {command: [/bin/true]}
polcy: {autonomy: auto}
probes:
  - {name: a, typ: http, type: tcp}
