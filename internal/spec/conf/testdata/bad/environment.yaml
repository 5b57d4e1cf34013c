# failure_domain: list the failure domains from largest to smallest, such as [eu-west, zone-a]
# line 5: capacity: -1: use a number in [0, 1000000]
schema: forestall.environment/v1
id: east
capacity: -1
