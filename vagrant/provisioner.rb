# Runs the scripts in provision/. Vagrant's shell provisioner cannot carry a token between guests, or a file
# to the host.

require "fileutils"
require "open3"
require "shellwords"
require "tmpdir"

module Skiff
  # A running machine.
  class Guest
    SCRIPTS = File.join(__dir__, "provision")
    # In the login user's home directory.
    DIR = ".skiff-vagrant".freeze

    # Returns the node and the machine of every server that exists, apart from `except`.
    def self.other_servers(env, cluster, except)
      providers = env.active_machines.to_h
      servers = cluster.nodes.select { |node| node.server? && node != except && providers.key?(node.name.to_sym) }
      servers.map { |node| [node, env.machine(node.name.to_sym, providers[node.name.to_sym])] }
    end

    # Returns the node and the guest of a server that is running and has skiff installed, or nil.
    def self.running_server(env, cluster, except)
      running = other_servers(env, cluster, except).lazy.select { |_, machine| machine.state.id == :running }
      running.map { |node, machine| [node, new(machine, cluster)] }.find { |_, guest| guest.installed? }
    end

    # Deletes a destroyed worker's Node, so that its pods move at once. A failure must not stop
    # `vagrant destroy`.
    def self.forget(env, cluster, node)
      providers = env.active_machines.to_h
      # The trigger also runs when the user declines the prompt.
      return if providers.key?(node.name.to_sym)

      _, server = running_server(env, cluster, node)
      server&.run("cluster.sh", "forget", node.name)
    rescue Vagrant::Errors::VagrantError => e
      env.ui.warn("Cannot delete the Node #{node.name}: #{e.message}")
    end

    def initialize(machine, cluster)
      @machine = machine
      @mode = cluster.mode
      machine.communicate.execute("rm -rf #{DIR} && mkdir -m 700 #{DIR}")
      # A checkout on Windows may have CRLF line endings.
      Dir.children(SCRIPTS).each { |name| write(name, File.binread(File.join(SCRIPTS, name)).delete("\r")) }
    end

    def installed? = @machine.communicate.test(command("cluster.sh", "installed"))

    # Runs a script and shows its output.
    def run(*words)
      @machine.communicate.execute(command(*words)) { |_, data| @machine.ui.detail(data.chomp) unless data.strip.empty? }
    end

    # Runs a script and returns its standard output.
    def capture(*words)
      output = +""
      @machine.communicate.execute(command(*words)) { |stream, data| output << data if stream == :stdout }
      output
    end

    # Returns the file's path in the guest.
    def upload(source, name)
      "#{DIR}/#{name}".tap { |path| @machine.communicate.upload(source, path) }
    end

    def write(name, content)
      Dir.mktmpdir do |dir|
        File.binwrite(File.join(dir, name), content)
        upload(File.join(dir, name), name)
      end
    end

    private

    def command(script, *arguments) = "SKIFF_MODE=#{@mode} bash #{DIR}/#{script} #{arguments.shelljoin}"
  end

  class Config < Vagrant.plugin("2", :config)
    attr_accessor :cluster, :task
  end

  class Provisioner < Vagrant.plugin("2", :provisioner)
    KUBECONFIG = File.join(__dir__, "kubeconfig")

    def provision = send(config.task, Guest.new(machine, cluster))

    private

    def cluster = config.cluster

    def install(guest)
      unless File.file?(cluster.package)
        raise Error, "#{cluster.package} does not exist. Set SKIFF_PACKAGE to a .deb, or unset it and run `vagrant up builder`."
      end

      node = cluster.node(machine.name)
      guest.run("prepare.sh", guest.upload(cluster.package, "skiff.deb"))
      guest.run("install.sh", node.role, node.address, *(guest.installed? ? [] : invitation(guest, node)))
      return unless node == cluster.nodes.first

      File.write(KUBECONFIG, guest.capture("cluster.sh", "kubeconfig", node.address), perm: 0o600)
      machine.ui.success("export KUBECONFIG=#{KUBECONFIG.shellescape}")
    end

    # Returns the URL and the token file to join with, or nothing for the first server of a new cluster.
    def invitation(guest, node)
      server, server_guest = Guest.running_server(machine.env, cluster, node)
      return ["https://#{server.address}:6443", guest.write("token", server_guest.capture("cluster.sh", "invite", node.name, node.role))] if server

      halted = Guest.other_servers(machine.env, cluster, node).any? { |_, other| other.state.id != :running }
      return [] if node == cluster.nodes.first && !halted

      raise Error, "#{node.name} has no running server to join. Bring the servers up, then run `vagrant provision #{node.name}`."
    end

    def package(guest)
      guest.run("builder.sh", "package", upload_source(guest), *build_variables)
      partial = "#{Cluster::BUILT_PACKAGE}.partial"
      FileUtils.mkdir_p(File.dirname(partial))
      machine.communicate.download("skiff.deb", partial)
      File.rename(partial, Cluster::BUILT_PACKAGE)
      # Frees its memory for the cluster, once this connection is done.
      machine.communicate.sudo("systemd-run --quiet --on-active=5 --timer-property=AccuracySec=1 systemctl poweroff")
    end

    def runtime_tests(guest) = guest.run("builder.sh", "runtime-tests", upload_source(guest))

    # Returns NAME=VALUE for what a build takes from git, which the uploaded source lacks.
    def build_variables
      from_git = {
        "SKIFF_COMMIT" => git(%w[rev-parse HEAD]),
        # ./package refuses a variable that is not valid, and git accepts any text.
        "DEBFULLNAME" => git(%w[config user.name])[/\A[^[:cntrl:]<>]+\z/],
        "DEBEMAIL" => git(%w[config user.email])[/\A[^[:cntrl:] <>]+@[^[:cntrl:] <>]+\z/],
      }
      from_git.merge(ENV.slice(*from_git.keys)).filter_map { |name, value| "#{name}=#{value}" unless value.to_s.empty? }
    end

    def git(arguments)
      output, _, status = Open3.capture3("git", "-C", __dir__, *arguments)
      status.success? ? output.force_encoding(Encoding::UTF_8).scrub.chomp : ""
    rescue Errno::ENOENT
      ""
    end

    def upload_source(guest)
      Dir.mktmpdir do |dir|
        archive = File.join(dir, "source.tar")
        excluded = %w[./target ./.git ./vagrant].map { |path| "--exclude=#{path}" }
        system("tar", "-C", File.dirname(__dir__), *excluded, "-cf", archive, ".") or raise Error, "tar cannot pack the source."
        guest.upload(archive, "source.tar")
      end
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "skiff"
    config(:skiff, :provisioner) { Config }
    provisioner(:skiff) { Provisioner }
  end
end
