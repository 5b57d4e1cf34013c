# -*- mode: ruby -*-
# The cluster of docs/guides/install-roles.md on five virtual machines: three servers, and an agent
# in each of two environments.
#
#   make package && vagrant up
#   vagrant ssh s1 -c 'sudo forestall status'

# Each machine's address, role and site. The .1 address of a network is usually a router's.
MACHINES = {
  "s1" => ["192.168.56.11", "server", "east"],
  "s2" => ["192.168.56.12", "server", "west"],
  "s3" => ["192.168.56.13", "server", "north"],
  "e1" => ["192.168.56.21", "agent", "east"],
  "w1" => ["192.168.56.22", "agent", "west"],
}
SERVERS = MACHINES.values.select { |_, role| role == "server" }.map(&:first).join(",")

# s1 issues the tokens, so it must come first.
ENV["VAGRANT_NO_PARALLEL"] = "yes"

Vagrant.configure("2") do |config|
  config.vm.box = "debian/bookworm64"
  config.vm.synced_folder ".", "/vagrant", disabled: true
  config.vm.synced_folder "dist", "/opt/forestall", type: "rsync"

  MACHINES.each do |name, (address, role, site)|
    config.vm.define name do |node|
      node.vm.hostname = name
      node.vm.network "private_network", ip: address, virtualbox__intnet: "forestall"
      node.vm.provision "shell", inline: 'dpkg -i /opt/forestall/forestall_*_"$(dpkg --print-architecture)".deb'
      flags = "-address #{address}" + (role == "server" ? " -failure-domain eu,#{site}" : "")

      if name == "s1"
        node.vm.provision "shell", inline: <<~SH
          set -e
          forestall-server bootstrap -cluster prod #{flags}
          forestall environment apply east --failure-domain eu,east
          forestall environment apply west --failure-domain eu,west
        SH
        next
      end

      node.trigger.after :up, :provision do |trigger|
        trigger.ruby do |env, machine|
          next if machine.communicate.test("test -e /etc/forestall/#{role}.yaml")
          token = +""
          create = "forestall token create --role #{role}" + (role == "agent" ? " --environment #{site}" : "")
          env.machine(:s1, machine.provider_name).communicate.sudo(create) { |stream, data| token << data if stream == :stdout }
          machine.communicate.sudo("forestall-#{role} join -servers #{SERVERS} #{flags} -token #{token.strip}")
        end
      end
    end
  end
end
