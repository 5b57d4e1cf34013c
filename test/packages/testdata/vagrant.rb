# A stand-in for the part of Vagrant that the Vagrantfile uses. It provisions the test's
# hosts, whose process IDs are in the variables PID_<name>.
require "open3"

class Machine
  attr_accessor :box, :hostname, :provider_name

  def initialize(name = nil) = @name = name
  def vm = self
  def trigger = self
  def communicate = self
  def synced_folder(*) = nil
  def network(*) = nil
  def machine(name, _provider) = Machine.new(name)
  def define(name) = yield(Machine.new(name))
  def after(*) = yield(self)
  def ruby = yield(self, self)
  def provision(_type, inline:) = sudo(inline)
  def test(script) = run(script).last.success?

  def sudo(script)
    out, err, status = run(script)
    abort "#{@name}: #{script}\n#{out}#{err}" unless status.success?
    yield :stdout, out if block_given?
  end

  def run(script)
    Open3.capture3({ "HOME" => "/root", "PATH" => "/usr/sbin:/usr/bin" },
      "nsenter", "--all", "--target", ENV.fetch("PID_#{@name}"), "bash", "-c", script, unsetenv_others: true)
  end
end

module Vagrant
  def self.configure(_version) = yield(Machine.new)
end
