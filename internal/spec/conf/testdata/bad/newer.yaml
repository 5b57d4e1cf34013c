# line 2: schema: forestall.group/v9: use forestall.group/v1 or forestall.environment/v1; a newer one needs a newer Forestall
schema: forestall.group/v9
id: shop
