# The steps of the `personal` scenario that need root. Sourced by guest.bash.

add_user() { # add_user NAME
  useradd --create-home --shell /bin/bash --password '*' "$1"
  cp -r /root/.ssh "/home/$1/"
  chown -R "$1:" "/home/$1"
  mkdir -p /etc/systemd/logind.conf.d
  printf '[Login]\nKillUserProcesses=yes\nUserStopDelaySec=0\n' > /etc/systemd/logind.conf.d/kill.conf
  systemctl restart systemd-logind
}

# systemd lists a lingering user's service manager as a session too.
has_no_login() { ! loginctl list-sessions --no-legend | grep -vw manager | grep -w alice; }
has_no_personal_server() { ! pgrep -u alice -f 'piecework server'; }

check_logout_ends_server() { retry has_no_personal_server; }

# Nobody logs in as alice during these checks, so only systemd can have started her server.
check_personal_work() {
  retry has_no_login
  rm -f /home/alice/backup.tar
  retry tar tf /home/alice/backup.tar documents/thesis
  echo "ok the clock has run the backup"
}

check_personal_work_after_reboot() {
  check_personal_work
  touch /home/alice/go
  retry grep -x 1 /home/alice/done
  expect "items across the reboot" "0 1" "$(xargs < /home/alice/done)"
}
