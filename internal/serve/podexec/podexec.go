// Package podexec simulates commands in Pods. It starts no process: for a few network test tools, such as curl and
// ping, it sends simulated packets, and imitates the real tool's output and exit status. A command that times out
// returns at once. Start with Run.
package podexec

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"

	"towtank/sim"
	"towtank/sim/packet"
)

// Result is the output and exit status of a simulated command.
type Result struct {
	Stdout, Stderr string
	Status         int
}

func failed(status int, format string, args ...any) Result {
	return Result{Stderr: fmt.Sprintf(format, args...) + "\n", Status: status}
}

// NotSimulated is the exit status for a command or option that is not simulated. It equals a shell's status for
// "command not found".
const NotSimulated = 127

// supportedFlags lists, by program, the command-line flags that Run recognises. Run rejects other flags of these
// programs as not simulated. The field valued lists the flags that take a value, and the field plain lists the flags
// that take none.
var supportedFlags = map[string]struct{ valued, plain []string }{
	"curl": {
		strings.Fields("m max-time connect-timeout o output w write-out H header X request d data u user A " +
			"user-agent retry cacert"),
		strings.Fields("s silent S show-error I head i include f fail k insecure L location v verbose g globoff q"),
	},
	"wget": {
		strings.Fields("O output-document T timeout t tries header"),
		strings.Fields("q quiet S server-response spider no-check-certificate"),
	},
	"nc":   {strings.Fields("w i q"), strings.Fields("u udp v z n N l")},
	"ping": {strings.Fields("c W w i"), strings.Fields("n q")},
}

// unwrapShell returns the words of SCRIPT if command is "sh -c SCRIPT" or "bash -c SCRIPT", and SCRIPT uses no shell
// syntax such as pipes or quotes. It returns any other command unchanged.
func unwrapShell(command []string) []string {
	if len(command) == 3 && slices.Contains([]string{"sh", "bash"}, path.Base(command[0])) && command[1] == "-c" &&
		!strings.ContainsAny(command[2], "|&;<>$`\\\"'\n") {
		return strings.Fields(command[2])
	}
	return command
}

// Simulates reports whether Run supports the program that a command line starts. It returns false for nc -l, because
// listening is not simulated. Other flags are not checked.
func Simulates(command []string) bool {
	command = unwrapShell(command)
	if len(command) == 0 {
		return false
	}
	program := path.Base(command[0])
	switch program {
	case "nc":
		return !hasListenFlag(command[1:])
	case "nslookup":
		return true
	case "agnhost":
		return len(command) > 1 && command[1] == "connect"
	}
	_, known := supportedFlags[program]
	return known
}

func hasListenFlag(args []string) bool {
	_, set := parseFlags(args, supportedFlags["nc"].valued...)
	return hasFlag(set, "l")
}

// Run simulates a command in a Pod, and returns the command's output and exit status. The parameter pod is the Pod's
// "namespace/name".
func Run(w *sim.World, pod string, command []string) Result {
	from, err := w.PodSource(pod)
	if err != nil || from.NS == nil {
		return failed(1, "Pod %s does not run", pod)
	}
	namespace, name, _ := strings.Cut(pod, "/")
	p := &process{w, from, namespace, name}
	command = unwrapShell(command)
	if len(command) == 0 {
		return failed(NotSimulated, "no command")
	}
	program := path.Base(command[0])
	args := command[1:]
	if known, is := supportedFlags[program]; is {
		_, set := parseFlags(args, known.valued...)
		for _, name := range slices.Sorted(maps.Keys(set)) {
			if !slices.Contains(known.valued, name) && !slices.Contains(known.plain, name) {
				return failed(NotSimulated, "%s: the option %q is not simulated", program, name)
			}
		}
	}
	switch {
	case program == "agnhost" && len(args) > 0 && args[0] == "connect":
		return p.connect(args[1:])
	case program == "curl":
		return p.curl(args)
	case program == "wget":
		return p.wget(args)
	case program == "nc":
		return p.nc(args)
	case program == "nslookup":
		return p.nslookup(args)
	case program == "ping":
		return p.ping(args)
	}
	return failed(NotSimulated, "%s: not simulated. In a Pod of the tank run agnhost connect, curl, wget, nc, "+
		"nslookup or ping, one at a time", strings.Join(command, " "))
}

// process holds the Pod in which a simulated command runs.
type process struct {
	w         *sim.World
	from      *sim.Source
	namespace string
	name      string
}

// Errors of process.dial, which each tool turns into its own message and exit status.
var (
	errNoSuchHost = errors.New("no such host")
	errTimeout    = errors.New("timed out")
	errRefused    = errors.New("refused")
)

// dial resolves host, and simulates a connection to it. It returns the resolved address, and the name of the Pod or
// host that answered.
func (p *process) dial(host, port string, proto uint8) (netip.Addr, string, error) {
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return netip.Addr{}, "", fmt.Errorf("bad port %q", port)
	}
	to, err := p.resolve(host)
	if err != nil {
		return to, "", err
	}
	if p.matchesDomainRule(host) {
		return to, "", fmt.Errorf("a rule with domainNames matches %s, and the answers of DNS are not simulated "+
			"here; use towtank trace", host)
	}
	if proto == packet.ProtoICMP && to.Is6() {
		proto = packet.ProtoICMPv6
	}
	r, err := p.w.Probe(sim.Flow{From: p.from, To: to, Port: uint16(number), Proto: proto})
	switch {
	case err != nil:
		return to, "", err
	case r.Verdict == sim.Reject:
		return to, "", errRefused
	case r.Verdict == sim.Drop:
		return to, "", errTimeout
	}
	return to, path.Base(r.Backend), nil
}

// parseFlags splits command-line arguments into operands and a map from flag name to value. flagsWithValue lists the
// names of the short and long flags that take a value.
func parseFlags(args []string, flagsWithValue ...string) (operands []string, set map[string]string) {
	set = map[string]string{}
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		value := func(name, attached string) {
			set[name] = attached
			if attached == "" && slices.Contains(flagsWithValue, name) && len(args) > 0 {
				set[name], args = args[0], args[1:]
			}
		}
		switch {
		case strings.HasPrefix(arg, "--"):
			name, attached, _ := strings.Cut(arg[2:], "=")
			value(name, attached)
		case len(arg) > 1 && arg[0] == '-':
			for i := 1; i < len(arg); i++ {
				if name := arg[i : i+1]; slices.Contains(flagsWithValue, name) {
					value(name, arg[i+1:])
					break
				}
				set[arg[i:i+1]] = ""
			}
		default:
			operands = append(operands, arg)
		}
	}
	return operands, set
}

func hasFlag(set map[string]string, names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { _, is := set[name]; return is })
}

// connect simulates "agnhost connect HOST:PORT [--protocol=tcp|udp|sctp]".
func (p *process) connect(args []string) Result {
	operands, set := parseFlags(args, "timeout", "protocol", "udp-data", "sctp-data")
	proto := map[string]uint8{"tcp": packet.ProtoTCP, "udp": packet.ProtoUDP, "sctp": packet.ProtoSCTP}[strings.ToLower(
		cmp.Or(set["protocol"], "tcp"))]
	if len(operands) != 1 || proto == 0 {
		return failed(1, "usage: agnhost connect HOST:PORT [--protocol=tcp|udp|sctp]")
	}
	host, port, err := net.SplitHostPort(operands[0])
	if err == nil {
		_, _, err = p.dial(host, port, proto)
	}
	switch err {
	case nil:
		return Result{}
	case errTimeout:
		return failed(1, "TIMEOUT")
	case errRefused:
		return failed(1, "REFUSED")
	case errNoSuchHost:
		return failed(1, "DNS: lookup %s: %v", host, err)
	}
	return failed(1, "OTHER: %v", err)
}

// fetch simulates an HTTP request to a URL, and returns the URL's host and port and the response body. The parameter
// operands holds the command-line arguments that are not flags, and the URL must be the only one. The body is the name
// of the Pod or host that answered.
func (p *process) fetch(operands []string) (host, port, body string, err error) {
	if len(operands) != 1 {
		return "", "", "", errors.New("want one URL")
	}
	text := operands[0]
	if !strings.Contains(text, "://") {
		text = "http://" + text
	}
	u, err := url.Parse(text)
	if err != nil {
		return "", "", "", err
	}
	host, port = u.Hostname(), cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme])
	_, body, err = p.dial(host, port, packet.ProtoTCP)
	return host, port, body + "\n", err
}

func (p *process) curl(args []string) (r Result) {
	operands, set := parseFlags(args, supportedFlags["curl"].valued...)
	host, port, body, err := p.fetch(operands)
	code := "000"
	switch err {
	case nil:
		code = "200"
		if hasFlag(set, "I", "head") {
			body = "HTTP/1.1 200 OK\n"
		}
		if cmp.Or(set["o"], set["output"], "-") == "-" {
			r.Stdout = body
		}
	case errNoSuchHost:
		r = failed(6, "curl: (6) Could not resolve host: %s", host)
	case errRefused:
		r = failed(7, "curl: (7) Failed to connect to %s port %s: Connection refused", host, port)
	case errTimeout:
		r = failed(28, "curl: (28) Failed to connect to %s port %s: Timeout was reached", host, port)
	default:
		return failed(2, "curl: %v", err)
	}
	if hasFlag(set, "s", "silent") && !hasFlag(set, "S", "show-error") {
		r.Stderr = ""
	}
	r.Stdout += strings.NewReplacer("%{http_code}", code, `\n`, "\n").Replace(cmp.Or(set["w"], set["write-out"]))
	return r
}

func (p *process) wget(args []string) Result {
	operands, set := parseFlags(args, supportedFlags["wget"].valued...)
	host, _, body, err := p.fetch(operands)
	switch {
	case err == errNoSuchHost:
		return failed(1, "wget: bad address '%s'", host)
	case err == errRefused:
		return failed(1, "wget: can't connect to remote host (%s): Connection refused", host)
	case err == errTimeout:
		return failed(1, "wget: download timed out")
	case err != nil:
		return failed(1, "wget: %v", err)
	case cmp.Or(set["O"], set["output-document"]) == "-":
		return Result{Stdout: body}
	}
	return Result{}
}

func (p *process) nc(args []string) Result {
	operands, set := parseFlags(args, supportedFlags["nc"].valued...)
	if len(operands) != 2 || hasFlag(set, "l") {
		return failed(1, "usage: nc [-uvz] [-w SECONDS] HOST PORT; listening is not simulated")
	}
	proto := uint8(packet.ProtoTCP)
	name := "tcp"
	if hasFlag(set, "u", "udp") {
		proto = packet.ProtoUDP
		name = "udp"
	}
	switch _, _, err := p.dial(operands[0], operands[1], proto); {
	case err != nil:
		return failed(1, "nc: connect to %s port %s (%s) failed: %v", operands[0], operands[1], name, err)
	case hasFlag(set, "v"):
		return failed(0, "Connection to %s %s port [%s] succeeded!", operands[0], operands[1], name)
	}
	return Result{}
}

// maxPings is the largest count that ping -c accepts.
const maxPings = 100

func (p *process) ping(args []string) Result {
	operands, set := parseFlags(args, supportedFlags["ping"].valued...)
	count, err := strconv.Atoi(cmp.Or(set["c"], "1"))
	if len(operands) != 1 || err != nil || count < 1 || count > maxPings {
		return failed(2, "usage: ping [-c 1..%d] HOST", maxPings)
	}
	var out strings.Builder
	replies := 0
	for i := range count {
		switch to, _, err := p.dial(operands[0], "0", packet.ProtoICMP); err {
		case nil:
			replies++
			fmt.Fprintf(&out, "64 bytes from %s: icmp_seq=%d\n", to, i+1)
		case errTimeout, errRefused:
		default:
			return failed(2, "ping: %s: %v", operands[0], err)
		}
	}
	fmt.Fprintf(&out, "%d packets transmitted, %d received, %d%% packet loss\n", count, replies,
		100*(count-replies)/count)
	return Result{Stdout: out.String(), Status: 1 - min(replies, 1)}
}
