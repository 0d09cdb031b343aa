//! The commands that fit the host's Linux distribution. Source: os-release(5).

/// A family of distributions with one package manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distribution {
    Debian,
    Fedora,
    Suse,
    Arch,
    Alpine,
    Unknown,
}

impl Distribution {
    pub fn detect() -> Self {
        // An unknown distribution only gets more general advice.
        let read = std::fs::read_to_string;
        Self::parse(
            &read("/etc/os-release")
                .or_else(|_| read("/usr/lib/os-release"))
                .unwrap_or_default(),
        )
    }

    fn parse(text: &str) -> Self {
        let values = text
            .lines()
            .filter_map(|line| line.strip_prefix("ID=").or(line.strip_prefix("ID_LIKE=")));
        let mut names = values.flat_map(|value| value.split(['"', '\'', ' ']));
        let family = |name| match name {
            "debian" | "ubuntu" => Some(Self::Debian),
            "fedora" | "rhel" | "centos" => Some(Self::Fedora),
            "suse" | "opensuse" | "sles" => Some(Self::Suse),
            "arch" => Some(Self::Arch),
            "alpine" => Some(Self::Alpine),
            _ => None,
        };
        names.find_map(family).unwrap_or(Self::Unknown)
    }

    /// Returns the command that installs a package.
    pub fn install(self, package: &str) -> String {
        let command = match self {
            Self::Debian => "apt-get install",
            Self::Fedora => "dnf install",
            Self::Suse => "zypper install",
            Self::Arch => "pacman -S",
            Self::Alpine => "apk add",
            Self::Unknown => "# install the package",
        };
        format!("{command} {package}")
    }

    /// Returns the package that has newuidmap.
    pub fn uidmap(self) -> &'static str {
        match self {
            Self::Debian => "uidmap",
            Self::Fedora => "shadow-utils",
            Self::Alpine => "shadow-uidmap",
            Self::Suse | Self::Arch | Self::Unknown => "shadow",
        }
    }

    /// Returns the steps that boot the kernel with one more parameter.
    pub fn add_kernel_parameter(self, parameter: &str) -> String {
        match self {
            Self::Fedora => format!("grubby --update-kernel=ALL --args={parameter} && reboot"),
            Self::Debian => format!(
                "# add {parameter} to GRUB_CMDLINE_LINUX in /etc/default/grub, run update-grub, and reboot"
            ),
            _ => format!("# add {parameter} to the kernel command line, and reboot"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_derivative_gets_the_commands_of_its_family() {
        for (text, command) in [
            (
                "NAME=\"Linux Mint\"\nID=linuxmint\nID_LIKE=\"ubuntu debian\"\n",
                "apt-get install uidmap",
            ),
            (
                "ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\nVERSION_ID=9\n",
                "dnf install shadow-utils",
            ),
            (
                "ID=\"opensuse-leap\"\nID_LIKE=\"suse opensuse\"\n",
                "zypper install shadow",
            ),
            ("ID=nixos\n", "# install the package shadow"),
        ] {
            let distribution = Distribution::parse(text);
            assert_eq!(distribution.install(distribution.uidmap()), command);
        }
    }
}
