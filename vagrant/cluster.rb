# The machines of the cluster and their settings, from the environment.

require "etc"
require_relative "box"

module Skiff
  class Error < Vagrant::Errors::VagrantError
    def initialize(text)
      @text = text
      super()
    end

    def error_message = @text
  end

  # role is "server" or "agent", as in `skiff install`.
  Node = Struct.new(:name, :role, :address) do
    def server? = role == "server"
  end

  class Cluster
    BUILT_PACKAGE = File.join(__dir__, ".vagrant", "skiff.deb")

    attr_reader :nodes, :box, :builder_box, :memory, :cpus, :mode, :package, :builder_memory, :builder_cpus

    def initialize(env)
      @env = env.to_h.reject { |_, value| value.empty? }
      network = text("SKIFF_NETWORK", "192.168.58", /\A\d{1,3}(\.\d{1,3}){2}\z/, "three octets, such as 192.168.58")
      @nodes = (1..number("SKIFF_SERVERS", 1, 1..7)).map { |n| Node.new("server-#{n}", "server", "#{network}.#{10 + n}") } +
               (1..number("SKIFF_WORKERS", 2, 0..200)).map { |n| Node.new("worker-#{n}", "agent", "#{network}.#{20 + n}") }
      @box = Box.new(@env["SKIFF_BOX"], @env["SKIFF_BOX_URL"], { libvirt: "debian/bookworm64", virtualbox: "bento/debian-12" })
      @builder_box = Box.new(@env["SKIFF_BUILDER_BOX"], @env["SKIFF_BUILDER_BOX_URL"], { libvirt: "debian/trixie64", virtualbox: "bento/debian-13" })
      @memory = number("SKIFF_MEMORY", 1536, 512..1_048_576)
      @cpus = number("SKIFF_CPUS", 2, 1..256)
      @builder_memory = number("SKIFF_BUILDER_MEMORY", 8192, 2048..1_048_576)
      @builder_cpus = number("SKIFF_BUILDER_CPUS", [Etc.nprocessors, 4].min, 1..256)
      @mode = text("SKIFF_MODE", "rootless", /\A(rootless|root)\z/, "rootless or root")
      @package = File.expand_path(@env.fetch("SKIFF_PACKAGE", BUILT_PACKAGE))
    end

    def needs_build? = package == BUILT_PACKAGE && !File.exist?(package)

    def node(name) = nodes.find { |node| node.name == name.to_s }

    private

    def text(name, default, pattern, expected)
      value = @env.fetch(name, default)
      pattern.match?(value) ? value : abort("#{name} is #{value.inspect}; expected #{expected}")
    end

    def number(name, default, range)
      value = Integer(@env.fetch(name, default.to_s), 10, exception: false)
      range.cover?(value) ? value : abort("#{name} is #{@env[name].inspect}; expected a number from #{range.min} to #{range.max}")
    end
  end
end
