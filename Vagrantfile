# -*- mode: ruby -*-
# The cluster of docs/install.md on five virtual machines: three servers, and an agent
# in each of two environments. A test checks that it runs the same commands
# (TestTheVagrantfileInstallsAsTheManualSays).
#
#   make build && vagrant up             # on Linux: the machines run what is in bin/
#   vagrant ssh s1 -c forestall-status
#
# All machines get all keys (bin/trust): use this setup only for experiments.

SERVERS = { "s1" => "10.0.0.1", "s2" => "10.0.0.2", "s3" => "10.0.0.3" }
AGENTS = { "e1" => ["10.0.1.1", "east"], "w1" => ["10.0.1.2", "west"] }

# Certificates are created once on the host, because the machines share no directory.
CERTIFICATES = "cd bin && { [ -d trust ] || PATH=$PWD:$PATH forestall-server init -cluster prod -servers s1,s2,s3 -out trust; }"

BOTH = <<~'SH'
  set -eu
  cd /opt/forestall
  install forestall-server forestall-agent forestall shop /usr/local/bin/
  mkdir -p /etc/forestall
SH

YOU = <<~'SH'
  export FORESTALL_ADDR=10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400
  export FORESTALL_CACERT=trust/operator/ca.crt FORESTALL_CERT=trust/operator/node.crt FORESTALL_KEY=trust/operator/node.key
SH

SERVER = BOTH + <<~'SH'
  rm -rf /etc/forestall/tls
  cp -r trust/$NAME /etc/forestall/tls
  cat > /usr/local/bin/forestall-status <<'STATUS'
  #!/bin/sh
  cd /opt/forestall
  export FORESTALL_ADDR=10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400
  export FORESTALL_CACERT=trust/operator/ca.crt FORESTALL_CERT=trust/operator/node.crt FORESTALL_KEY=trust/operator/node.key
  forestall status
  forestall server list
  STATUS
  chmod +x /usr/local/bin/forestall-status
  cd /etc/forestall
  cat > server.yaml <<YAML
  schema: forestall.server/v1
  id: $NAME
  data_dir: /var/lib/forestall
  tls_dir: /etc/forestall/tls
  listen: $ADDRESS:7400
  gossip: $ADDRESS:7500
  join: ["10.0.0.1:7500", "10.0.0.2:7500", "10.0.0.3:7500"]
  bootstrap_expect: 3
  YAML
  forestall-server -config server.yaml -check-config
  systemd-run --unit=forestall-server --working-directory=/etc/forestall forestall-server -config server.yaml
SH

AGENT = BOTH + YOU + <<~'SH'
  until forestall status; do sleep 1; done
  cat > environments.yaml <<'YAML'
  schema: forestall.environment/v1
  id: east
  failure_domain: [eu, east]
  ---
  schema: forestall.environment/v1
  id: west
  failure_domain: [eu, west]
  YAML
  forestall environment apply -f environments.yaml
  umask 077
  forestall token create --role agent --environment $ENVIRONMENT --ttl 1h > join-token
  mv join-token /etc/forestall/join-token
  cat > /etc/forestall/agent.yaml <<YAML
  schema: forestall.agent/v1
  node: $NAME
  address: $ADDRESS
  data_dir: /var/lib/forestall-agent
  servers: ["10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.3:7400"]
  gossip: $ADDRESS:7500
  join_token_file: /etc/forestall/join-token
  YAML
  (cd /etc/forestall && forestall-agent -config agent.yaml -check-config)
  systemd-run --unit=forestall-agent --property=KillMode=process --working-directory=/etc/forestall forestall-agent -config agent.yaml
  until forestall node list; do sleep 1; done
SH

Vagrant.configure("2") do |config|
  config.vm.box = "debian/bookworm64"
  config.vm.synced_folder ".", "/vagrant", disabled: true
  config.vm.synced_folder "bin", "/opt/forestall", type: "rsync", create: true
  config.trigger.before :up do |trigger|
    trigger.run = { inline: "bash -c '#{CERTIFICATES}'" }
  end
  machine = lambda do |name, address, script, environment|
    config.vm.define name do |node|
      node.vm.hostname = name
      node.vm.network "private_network", ip: address, netmask: "255.255.0.0", virtualbox__intnet: "forestall"
      node.vm.provision "shell", inline: script, env: { "NAME" => name, "ADDRESS" => address, "ENVIRONMENT" => environment }
    end
  end
  SERVERS.each { |name, address| machine.call(name, address, SERVER, "") }
  AGENTS.each { |name, (address, environment)| machine.call(name, address, AGENT, environment) }
end
