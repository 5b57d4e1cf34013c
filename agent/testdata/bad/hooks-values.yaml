# want: hooks[0].exec: give either exec or url
# want: hooks[1].exec: lead: use the absolute path of a program
# want: hooks[1].token_file: /t: use an absolute path, and only together with url
# want: hooks[2].url: http://lb.example.com: use https://, or http:// on a loopback address
# want: hooks[2].on_drift: fix: use report or reassert
schema: forestall.agent/v1
node: east-1
address: 10.0.0.7
data_dir: /var/lib/forestall-agent
servers: ["s1:7400"]
hooks:
  - {group: shop}
  - {group: shop, exec: [lead], token_file: /t}
  - {group: shop, url: "http://lb.example.com", on_drift: fix}
