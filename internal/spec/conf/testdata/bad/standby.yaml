# line 13: instances: 2: use 1, or set writer_policy: multi to run several active instances
# line 16: standbys[0].environment: east: use an environment other than home; a standby must be in a different failure domain
# line 17: standbys[0].tier: tepid: use one of cold, warm, hot
# line 18: standbys[0].count: -1: use a number in [1, 64]
# line 20: standbys[0].requests_per_second: -1: use a number in [0, 1000000000]
# line 21: standbys[0].minimum.requests_per_second: -200: use a number in [0, 1000000000]
# line 21: standbys[0].minimum.availability: 99: declare probes or remove this field; availability is measured by probes
schema: forestall.group/v1
id: shop
kind: service
driver: process
home: east
instances: 2
process: {command: [/bin/true]}
standbys:
  - environment: east
    tier: tepid
    count: -1
    # out of range, or without probes
    requests_per_second: -1
    minimum: {requests_per_second: -200, availability: 99}
