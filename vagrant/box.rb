# The box of a machine: one that the user names, or one that box/build makes from Debian's packages.

require "digest"

module Skiff
  class Box
    DEFAULT = "skiff-debian-13".freeze

    attr_reader :name

    # url is a URL or the path of a .box file. Without a name, each URL is a box of its own. former has the
    # defaults of 0.2.0, by provider.
    def initialize(name, url, former)
      @former = former
      @url = url.nil? || url.include?("://") ? url : File.expand_path(url)
      @name = name || (@url ? "skiff-#{Digest::SHA256.hexdigest(@url)[0, 12]}" : DEFAULT)
    end

    def default? = name == DEFAULT && @url.nil?

    def url(provider) = default? ? File.join(__dir__, "boxes", "debian-13-#{provider}.box") : @url

    # Returns the default of 0.2.0 if this host has it installed, and has not built ours.
    def installed_former(provider)
      return unless default? && @former.key?(provider) && !File.exist?(url(provider))

      boxes = Vagrant.user_data_path.join("boxes")
      Vagrant::BoxCollection.new(boxes).find(@former[provider], provider, ">= 0")&.name if boxes.directory?
    end

    # Builds the default box if the machine is about to be created from it.
    def build_for(machine)
      provider = machine.provider_name
      return if machine.id || installed_former(provider) || File.exist?(url(provider)) || machine.env.boxes.find(name, provider, ">= 0")

      machine.ui.info("Building the box from Debian's packages, once...")
      return if RUBY_PLATFORM.start_with?("x86_64-linux") && run_build(provider)

      raise Error, "Cannot build the box here. Run `vagrant/box/build #{provider}` on Debian or Ubuntu on x86-64 and copy the result to " \
                   "#{url(provider)}, or name other boxes with SKIFF_BOX and SKIFF_BUILDER_BOX. See docs/guides/vagrant.md."
    end

    private

    # Vagrant's installer puts libraries of its own into the environment.
    def run_build(provider)
      Vagrant::Util::Env.with_original_env { system("bash", File.join(__dir__, "box", "build"), provider.to_s) }
    end
  end
end
