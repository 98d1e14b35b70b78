package needs

import (
	"iter"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"towtank/internal/try/plan/untyped"
	"towtank/sim/kube"
)

// hostFinder finds the names of Services and other hosts in free text, such as environment variables and config files.
type hostFinder struct {
	services map[string]*untyped.Object // by namespace/name
	ports    map[dialTarget]bool
	// includeExternal makes the finder also return host names with a dot that are not Services.
	includeExternal bool
}

// dialTarget is a destination found in a container's configuration: either a Service or another host. port is 0 if no
// port is named.
type dialTarget struct {
	service *untyped.Object
	host    string
	port    int
	// dangling is set if host looks like the name of a Service, but the input has no such Service.
	dangling bool
	// announced is set if the name of the setting suggests that the program advertises this address or listens on it,
	// instead of connecting to it.
	announced bool
}

func newHostFinder(objects []*untyped.Object) *hostFinder {
	h := &hostFinder{services: map[string]*untyped.Object{}, ports: map[dialTarget]bool{}}
	for _, o := range objects {
		if o.Is(kube.KindService) {
			h.services[o.Key()] = o
			for _, port := range o.Maps("spec", "ports") {
				h.ports[dialTarget{service: o, port: port.Number("port")}] = true
			}
		}
	}
	return h
}

// settingRole classifies a setting, such as an environment variable or a flag, by what its name implies about its
// value.
type settingRole int

const (
	anyValue  settingRole = iota
	hostValue             // the value is a host to dial
	ipValue               // the value is a host to dial, if it is an IP address
	notDialed             // the value may name a host, but the program does not dial it
)

var (
	hostSuffixes = []string{
		"HOST", "HOSTS", "HOSTNAME", "ADDR", "ADDRS", "ADDRESS", "ADDRESSES", "URL", "URLS", "URI", "SERVER", "SERVERS",
		"ENDPOINT", "ENDPOINTS", "BROKER", "BROKERS",
	}
	notDialedWords = []string{
		"LISTEN", "BIND_", "ADVERTISE", "ANNOUNCE_", "ANNOUNCED_", "ALLOWED", "ORIGIN", "NO_PROXY", "IMAGE",
		"SERVER_NAME", "PASSWORD", "SECRET", "KNOWN_HOSTS",
	}
	// identifierHosts are in URLs that name an XML namespace, a schema or a licence, and that no program fetches.
	identifierHosts = []string{"www.w3.org", "json-schema.org", "www.apache.org", "schemas.xmlsoap.org", "java.sun.com"}
)

func roleOf(name string) settingRole {
	name = strings.ReplaceAll(strings.ToUpper(name), "-", "_")
	switch {
	case name == "BIND" || strings.HasSuffix(name, "_BIND") || strings.HasSuffix(name, ".BIND"):
		return notDialed
	case slices.ContainsFunc(notDialedWords, func(word string) bool { return strings.Contains(name, word) }):
		return notDialed
	case name == "HOSTNAME": // the Pod's own name
	case slices.ContainsFunc(hostSuffixes, func(suffix string) bool { return strings.HasSuffix(name, suffix) }):
		return hostValue
	case strings.HasSuffix(name, "_IP"):
		return ipValue
	}
	return anyValue
}

// setting is what the name of a variable, a flag or a key implies about its value.
type setting struct {
	role      settingRole
	announced bool // see namesOwnAddress
}

func settingNamed(name string) setting { return setting{roleOf(name), namesOwnAddress(name)} }

// isOwn reports whether the setting's values are about the program itself, and not about its servers.
func (s setting) isOwn() bool { return s.announced || s.role == notDialed }

// forValue resolves the role ipValue for one value of the setting, such as "true" in USE_REAL_IP=true.
func (r settingRole) forValue(value string) settingRole {
	if r != ipValue {
		return r
	}
	if _, err := netip.ParseAddr(value); err != nil {
		return anyValue
	}
	return hostValue
}

// hostSettingPattern matches the name of an environment variable or flag that holds a host, such as DB_HOST or
// --db-host. It does not match a plain HOST, which is usually the address on which the program itself listens.
var hostSettingPattern = regexp.MustCompile(`(?i)^(.*[a-z0-9].*?)(host|hostname|addr|address|server|ip)$`)

// portSetting takes the name of a variable or flag that holds a host, and returns the name of the matching port
// variable or flag. For example, DB_HOST gives DB_PORT. It returns "" if the name does not match hostSettingPattern.
func portSetting(name string) string {
	m := hostSettingPattern.FindStringSubmatch(name)
	switch {
	case m == nil:
		return ""
	case m[2] == strings.ToUpper(m[2]):
		return m[1] + "PORT"
	case m[2] == strings.ToLower(m[2]):
		return m[1] + "port"
	}
	return m[1] + "Port"
}

// withPort returns a copy of the target with its port parsed from text. The target is returned unchanged if it already
// has a port, or if text is not a port number.
func (d dialTarget) withPort(text string) dialTarget {
	if port, err := strconv.ParseUint(strings.TrimSpace(text), 10, 16); err == nil && d.port == 0 {
		d.port = int(port)
	}
	return d
}

func isHostnameChar(r rune) bool {
	isLetter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
	isDigit := r >= '0' && r <= '9'
	return isLetter || isDigit || r == '-' || r == '.' || r == '_'
}

func isWordSeparator(r rune) bool { return strings.ContainsRune(wordSeparators, r) }

// find returns the distinct Services and hosts in the string "text" that a program is likely to connect to. The string
// is the value of an environment variable, flag or ConfigMap key, and the argument name is the name of that setting.
// The value may contain key-value pairs of its own, as a file or a command line does. Host names are resolved as for a
// Pod in the given namespace.
func (h *hostFinder) find(namespace, name, text string) (out []dialTarget) {
	seen := map[dialTarget]bool{}
	outer := settingNamed(name)
	var list setting // the key of the YAML list that the line may belong to
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if outer.role == notDialed || strings.HasPrefix(line, "#") || strings.HasPrefix(line, "//") {
			continue
		}
		first := outer
		item, isItem := strings.CutPrefix(line, "- ")
		if isItem && list.isOwn() && !strings.Contains(item+" ", ": ") {
			first, line = list, item
		} else {
			list = listKey(line)
		}
		for _, d := range h.findInLine(namespace, first, line) {
			if !seen[d] {
				seen[d] = true
				out = append(out, d)
			}
		}
	}
	return out
}

// listKey returns the setting that a line of YAML names if its value follows on later lines, as in "redirectURIs:".
func listKey(line string) setting {
	key, isKey := strings.CutSuffix(line, ":")
	if !isKey {
		return setting{}
	}
	return settingNamed(strings.TrimPrefix(key, "- "))
}

// findInLine does the work of find for one line. The line's first word is a value of the setting "current".
func (h *hostFinder) findInLine(namespace string, current setting, line string) (out []dialTarget) {
	port := keywordPort(line)
	for word := range words(line) {
		// The items of a list share their setting, also if a space follows the comma.
		for item := range strings.SplitSeq(word, ",") {
			d, ok := h.parseTarget(namespace, item, current.role.forValue(item))
			if !ok {
				continue
			}
			if current.role == hostValue {
				d = d.withPort(port)
			}
			// A hosted database has a public URL too, but only its clients have that in their settings.
			scheme, _, isURL := strings.Cut(item, "://")
			d.announced = current.announced && !(isURL && isDatabase(scheme))
			out = append(out, d)
		}
		mayContinue := current.isOwn() && strings.Contains(word, "://") // URLs are also separated by ; or in quotes
		if word == ":" || strings.HasSuffix(word, ",") || mayContinue {
			continue
		}
		current = setting{}
		if key := strings.TrimSuffix(word, ":"); !strings.ContainsAny(key, ":/") {
			current = settingNamed(key)
		}
	}
	return out
}

// keywordPort returns the port of a connection string such as "host=db port=5432", or "" for any other line.
func keywordPort(line string) (port string) {
	if strings.Count(line, "host=") != 1 {
		return ""
	}
	hasHost := false
	for word := range strings.FieldsFuncSeq(line, func(r rune) bool { return strings.ContainsRune(` ;"'`, r) }) {
		hasHost = hasHost || strings.HasPrefix(word, "host=")
		if value, isPort := strings.CutPrefix(word, "port="); isPort {
			port = value
		}
	}
	if !hasHost {
		return ""
	}
	return port
}

// wordSeparators are the characters that separate a host or a URL from the surrounding text.
const wordSeparators = " \t\r=\"'`;()[]{}<>|&"

// wordWithIPv6 matches a word that may contain IPv6 addresses in brackets, as in a URL.
var wordWithIPv6 = regexp.MustCompile(
	`(\[([[:xdigit:]]*:){2,7}[[:xdigit:]]*\]|[^` + regexp.QuoteMeta(wordSeparators) + `])+`)

// words splits a line at wordSeparators, except for the brackets around an IPv6 address.
func words(line string) iter.Seq[string] {
	if strings.Contains(line, "]:") || strings.Contains(line, "/[") || strings.Contains(line, "@[") {
		return slices.Values(wordWithIPv6.FindAllString(line, -1))
	}
	return strings.FieldsFuncSeq(line, isWordSeparator) // much faster
}

// schemePorts has the default ports of URL schemes.
var schemePorts = map[string]int{
	"http": 80, "https": 443, "ws": 80, "wss": 443, "postgres": 5432, "postgresql": 5432, "mysql": 3306,
	"mariadb": 3306, "mongodb": 27017, "redis": 6379, "amqp": 5672, "amqps": 5671, "nats": 4222, "ldap": 389,
	"ldaps": 636,
}

// parseIPTarget parses a word of the form IP or IP:PORT, and reports whether it has that form. The scheme of the word's
// URL, if any, gives the default port.
func parseIPTarget(scheme, word string) (dialTarget, bool) {
	if !strings.ContainsAny(word, ".:") {
		return dialTarget{}, false
	}
	if at, err := netip.ParseAddrPort(word); err == nil {
		return dialTarget{host: at.Addr().String(), port: int(at.Port())}, true
	}
	ip, err := netip.ParseAddr(strings.Trim(word, "[]"))
	return dialTarget{host: ip.String(), port: schemePorts[strings.TrimPrefix(scheme, "jdbc:")]}, err == nil
}

// parseTarget parses the string "word" as HOST, HOST:PORT or a URL, each with an optional user and path. It resolves
// the host as for a Pod in the given namespace. The boolean result reports whether a program is likely to connect to
// the returned target. That depends in part on the argument role, which says whether the name of the enclosing variable
// or flag suggests a host, as DB_HOST does.
func (h *hostFinder) parseTarget(namespace, word string, role settingRole) (dialTarget, bool) {
	scheme, rest, isURL := strings.Cut(word, "://")
	if role == notDialed || (isURL && slices.Contains(hostlessSchemes, scheme)) {
		return dialTarget{}, false
	}
	word = stripURL(word)
	if lookup, name, ok := strings.Cut(word, "+"); ok && strings.HasPrefix(lookup, "dns") { // as Thanos writes it
		word = name
		role = hostValue
	}
	expectsHost := isURL || role == hostValue
	if d, isIP := parseIPTarget(scheme, word); isIP {
		return d, (expectsHost || d.port != 0) && h.includeExternal
	}
	host, number, hasPort := strings.Cut(word, ":")
	port, err := strconv.ParseUint(number, 10, 16)
	if err != nil {
		port = 0
	}
	// "web:" is a key, and "web:latest" is an image. A port may be a variable, though.
	isVariablePort := number == unknownValue || strings.HasPrefix(number, "$")
	hasInvalidPort := hasPort && port == 0 && !isVariablePort
	malformed := hasInvalidPort || strings.ContainsFunc(host, func(r rune) bool { return !isHostnameChar(r) })
	svc, qualified := h.resolve(namespace, host)
	// An @ after a slash is usually part of the path. It ends a password with a slash only if the text before the slash
	// is no plausible host, or if the URL is that of a database, whose path has no @.
	isPlausible := !malformed && (svc != nil || (strings.Contains(host, ".") && !isDatabase(scheme)))
	before, _, _ := strings.Cut(rest, "?")
	at := strings.LastIndexByte(before, '@')
	if !isPlausible && at >= 0 && strings.Contains(before[:at], "/") && !strings.Contains(scheme, "http") {
		return h.parseTarget(namespace, scheme+"://"+rest[at+1:], role)
	}
	if malformed {
		return dialTarget{}, false
	}
	if svc == nil {
		d := dialTarget{host: strings.TrimSuffix(strings.ToLower(host), "."), port: int(port)}
		if isURL && !hasPort {
			d.port = map[string]int{"http": 80, "https": 443}[scheme]
		}
		d.dangling = looksLikeService(namespace, d.host)
		return d, expectsHost && (d.dangling || (h.includeExternal && isExternalHost(d.host)))
	}
	d := dialTarget{service: svc, port: int(port)}
	// "redis:7" is an image, unless the Service has that port.
	offered := port != 0 && (h.ports[d] || len(svc.List("spec", "ports")) == 0)
	return d, expectsHost || qualified || offered
}

// hostlessSchemes are the URL schemes that name a file, a socket or a bucket instead of a host.
var hostlessSchemes = []string{"file", "unix", "s3", "gs"}

// stripURL removes the scheme, user, path, query and fragment from word, which leaves HOST or HOST:PORT.
func stripURL(word string) string {
	scheme, rest, isURL := strings.Cut(word, "://")
	if isURL && scheme == "dns" {
		word = strings.TrimPrefix(rest, "/") // as gRPC writes it
	} else if isURL {
		word = rest
	}
	if end := strings.IndexAny(word, "/?#"); end >= 0 {
		word = word[:end]
	}
	return word[strings.LastIndexByte(word, '@')+1:]
}

// looksLikeService reports whether host has the form of a Service's DNS name, as a Pod in namespace would write it.
func looksLikeService(namespace, host string) bool {
	name, domain, _ := strings.Cut(host, ".")
	isLocal := domain == "" || domain == namespace || strings.Contains(domain+".", ".svc.")
	return isLocal && name != "localhost" && len(validation.IsDNS1035Label(name)) == 0 &&
		!strings.Contains(domain, unknownValue)
}

// isExternalHost reports whether host may be a real host outside the cluster. The name must have a dot, and must not
// contain the placeholder for an unknown variable. Hosts that only identify a schema or licence, such as www.w3.org, do
// not count.
func isExternalHost(host string) bool {
	return strings.Contains(host, ".") && !strings.Contains(host, unknownValue) &&
		!slices.Contains(identifierHosts, host)
}

// isDatabase reports whether the scheme of a URL, such as jdbc:postgresql, is that of a common database or broker.
func isDatabase(scheme string) bool {
	return slices.ContainsFunc([]string{"postgres", "mysql", "mariadb", "mongodb", "redis", "amqp"},
		func(name string) bool { return strings.Contains(scheme, name) })
}

// resolve returns the Service that the cluster's DNS would find when a Pod in namespace looks up host. It returns nil
// if there is no such Service. isQualified is set if host has more than the Service's bare name, as in "db.shop".
func (h *hostFinder) resolve(namespace, host string) (svc *untyped.Object, isQualified bool) {
	if !strings.Contains(host, ".") {
		return h.services[namespace+"/"+host], false
	}
	host, _, _ = strings.Cut(host+".", ".svc.")
	parts := strings.SplitN(strings.TrimRight(host, "."), ".", 4)
	if len(parts) == 2 {
		if svc := h.services[parts[1]+"/"+parts[0]]; svc != nil {
			return svc, true
		}
		parts = append(parts, namespace)
	}
	if len(parts) != 3 {
		return nil, false
	}
	// POD.SERVICE.NAMESPACE, where POD is a StatefulSet's name and an ordinal.
	ordinal := parts[0][strings.LastIndexByte(parts[0], '-')+1:]
	svc = h.services[parts[2]+"/"+parts[1]]
	if svc == nil || svc.Text("spec", "clusterIP") != "None" || ordinal == parts[0] ||
		strings.Trim(ordinal, "0123456789"+unknownValue) != "" {
		return nil, false
	}
	return svc, true
}
