//! Package names and commands of the common distributions.

/// The host's package manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PackageManager {
    Apt,
    Dnf,
    Zypper,
    Pacman,
    Apk,
}

impl PackageManager {
    /// Identifies the distribution, or one that it derives from, in the text of `/etc/os-release`.
    pub fn detect(os_release: &str) -> Option<Self> {
        (os_release.lines())
            .filter_map(|line| line.strip_prefix("ID=").or_else(|| line.strip_prefix("ID_LIKE=")))
            .flat_map(|ids| ids.split(['"', '\'', ' ']))
            .find_map(|id| match id {
                "debian" | "ubuntu" => Some(Self::Apt),
                "fedora" | "rhel" | "centos" => Some(Self::Dnf),
                "suse" | "opensuse" => Some(Self::Zypper),
                "arch" => Some(Self::Pacman),
                "alpine" => Some(Self::Apk),
                _ => None,
            })
    }

    /// Returns the command that installs the equivalent of a Debian package.
    pub fn build_install_command(self, package: &str) -> String {
        let (command, uidmap) = match self {
            Self::Apt => ("apt-get install", "uidmap"),
            Self::Dnf => ("dnf install", "shadow-utils"),
            Self::Zypper => ("zypper install", "shadow"),
            Self::Pacman => ("pacman -S", "shadow"),
            Self::Apk => ("apk add", "shadow-subids"),
        };
        format!("{command} {}", if package == "uidmap" { uidmap } else { package })
    }

    /// Returns the command that installs the newest kernel of the distribution's release.
    pub fn kernel_upgrade_command(self) -> &'static str {
        match self {
            Self::Apt => "apt-get dist-upgrade",
            Self::Dnf => "dnf upgrade kernel",
            Self::Zypper => "zypper update kernel-default",
            Self::Pacman => "pacman -Syu",
            Self::Apk => "apk upgrade",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_package_for_each_distribution() {
        for (os_release, expected) in [
            ("VERSION_ID=12\nID=debian\n", Some("apt-get install uidmap")),
            ("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"", Some("dnf install shadow-utils")),
            ("ID=\"sles\"\nID_LIKE=\"suse\"", Some("zypper install shadow")),
            ("ID=manjaro\nID_LIKE=arch", Some("pacman -S shadow")),
            ("ID=alpine", Some("apk add shadow-subids")),
            ("ID=nixos", None),
        ] {
            let manager = PackageManager::detect(os_release);
            let command = manager.map(|manager| manager.build_install_command("uidmap"));
            assert_eq!(command.as_deref(), expected);
        }
    }
}
