# shellcheck shell=sh disable=SC2154
# The functions that `pontoon-jepsen live` calls on a peer's machine, as root. The harness sets these variables:
# `library` is the text of this file, `service` names the unit or container, and `manager` is `systemd` or `docker`.

# Exists while a fault lasts, so that a machine has one fault at a time.
state=/run/pontoon-jepsen
table=pontoon_jepsen

detect() {
    if [ "$(id -u)" != 0 ]; then
        echo "the commands run as $(id -un), not as root: log in as root, or end --exec with sudo"
        return 1
    elif ! require_no_fault; then
        return 1
    elif systemctl is-active --quiet "$service.service" 2>/dev/null; then
        manager=systemd
    elif [ "$(docker container inspect -f '{{.State.Running}}' "$service" 2>/dev/null)" = true ]; then
        manager=docker
    else
        echo "no systemd unit or Docker container named $service is running: start it, or name it with --service"
        return 1
    fi
    echo "manager $manager"
    echo "identity $(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
    for address in $(hostname -I 2>/dev/null); do echo "address $address"; done
    if network_rules 1 | nft --check -f - >/dev/null 2>&1; then echo "firewall nft"; fi
}

require_no_fault() {
    [ -e "$state" ] || return 0
    echo "a fault of another run is in progress: wait until it has ended and $state is gone"
    return 1
}

# Prints nothing while the proxy is not running.
main_pid() {
    case $manager in
        systemd) systemctl show --property=MainPID --value "$service.service" ;;
        docker) docker container inspect -f '{{.State.Pid}}' "$service" ;;
    esac | grep -x '[1-9][0-9]*'
}

# proxy SECONDS ARGUMENT...: runs a command of `pontoon` against this machine's peer.
proxy() (
    seconds=$1
    shift
    [ "$manager" = systemd ] || exec timeout "$seconds" docker exec -i "$service" pontoon "$@"
    pid=$(main_pid) || { echo "$service is not running"; exit 1; }
    exec timeout "$seconds" pontoon "$@" --pid "$pid"
)

# Drops all packets but those within the machine and those of SSH, which Ctrl-C needs. The kernel stops dropping after $1
# seconds, even if nothing deletes the table.
network_rules() {
    inside=$(grep -oE '^ *(lo|docker0|docker_gwbridge|br-[0-9a-f]{12}):' /proc/net/dev | tr -d ' :' | sed 's/.*/"&"/' | paste -sd,)
    ports=$({
        echo 22
        echo "${SSH_CONNECTION##* }"
        ss -Htlnp 2>/dev/null | awk '/"sshd"/ { sub(/.*:/, "", $4); print $4 }'
    } | grep -x '[0-9][0-9]*' | sort -u | paste -sd,)
    cat <<END
table inet $table {
    set lost { type nf_proto; flags timeout; elements = { ipv4 timeout $1s, ipv6 timeout $1s }; }
    chain outside {
        tcp sport { $ports } accept
        tcp dport { $ports } accept
        icmpv6 type 134-136 accept comment "neighbor discovery"
        meta nfproto @lost drop
    }
    chain inbound { type filter hook prerouting priority -350; iifname != { $inside } jump outside; }
    chain outbound { type filter hook postrouting priority 350; oifname != { $inside } jump outside; }
}
END
}

uptime_ms() {
    read -r uptime _ </proc/uptime
    echo "${uptime%.*}${uptime#*.}0"
}

inject() {
    case $kind in
        drain) proxy 15 cluster drain "$peer" ;;
        restart) if [ "$manager" = systemd ]; then systemctl restart "$service.service"; else docker restart "$service"; fi ;;
        # Not `docker kill`, after which the engine ignores the restart policy.
        kill) kill -KILL "$victim" ;;
        freeze) kill -STOP "$victim" ;;
        network) nft -f "$state/rules" ;;
    esac
}

# A restart and a kill end as soon as a new process runs. So does a freeze, if the watchdog has replaced the process.
is_over() {
    case $kind in
        restart | kill | freeze) pid=$(main_pid) && [ "$pid" != "$victim" ] ;;
        *) false ;;
    esac
}

undo() {
    case $kind in
        drain) proxy 15 cluster undrain "$peer" ;;
        restart | kill) if [ "$manager" = systemd ]; then systemctl start "$service.service"; else docker start "$service"; fi ;;
        # The watchdog may have ended the process.
        freeze) kill -CONT "$victim" || [ ! -e "/proc/$victim" ] ;;
        # Adding first makes it succeed if the table is not there.
        network) nft "add table inet $table; delete table inet $table" ;;
    esac
}

restart_policy() {
    case $manager in
        systemd) systemctl show --property=Restart "$service.service" ;;
        docker) docker container inspect -f 'restart: {{.HostConfig.RestartPolicy.Name}}' "$service" ;;
    esac
}

# Undoing a drain needs a quorum, so it is retried for five minutes.
finish() {
    trap '' HUP INT TERM
    end=$(($(uptime_ms) + 300000))
    while [ "$(uptime_ms)" -lt "$end" ]; do
        if undo >"$state/undo" 2>&1; then
            echo "fault: undone" >"$state/undo"
            break
        fi
        sleep 1
    done
    cat "$state/undo"
    rm -rf "$state"
}

# guard KIND SECONDS PEER: the process that injects a fault also undoes it, and does not depend on the harness.
guard() {
    kind=$1 peer=$3
    exec </dev/null >>"$state/log" 2>&1
    victim=$(main_pid) || { echo "$service is not running"; rm -rf "$state"; exit 1; }
    trap finish EXIT
    trap 'exit 1' HUP INT TERM
    end=$(($(uptime_ms) + $2 * 1000))
    inject || exit 1
    echo "fault: injected"
    until [ -e "$state/stop" ] || is_over; do
        if [ "$(uptime_ms)" -ge "$end" ]; then
            [ "$kind" != kill ] || echo "fault: stayed down $(restart_policy)"
            break
        fi
        sleep 0.2
    done
    if [ "$kind" = freeze ] && is_over; then echo "fault: replaced"; fi
}

# fault KIND SECONDS PEER: returns with the log of `guard` once the fault is undone. The harness has validated all words.
fault() (
    require_no_fault && mkdir -m 700 "$state" || exit 1
    : >"$state/log"
    exec 3<"$state/log"
    [ "$1" != network ] || network_rules $(($2 + 2)) >"$state/rules"
    printf '%s\n' "service=$service manager=$manager" "$library" "guard $1 $2 $3" >"$state/script" || { rm -rf "$state"; exit 1; }
    if [ -d /run/systemd/system ]; then
        # A unit of its own, because logind may kill the processes of a session that ends.
        systemd-run --quiet --collect --description="pontoon-jepsen: $1" /bin/sh "$state/script" || { rm -rf "$state"; exit 1; }
    else
        setsid sh "$state/script" </dev/null >/dev/null 2>&1 3<&- &
    fi
    end=$(($(uptime_ms) + ($2 + 420) * 1000))
    while [ -e "$state" ] && [ "$(uptime_ms)" -lt "$end" ]; do sleep 0.1; done
    cat <&3
)

stop_fault() {
    touch "$state/stop" 2>/dev/null
}
