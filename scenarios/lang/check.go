package lang

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"

	agentsettings "towtank/agent/config/settings"
	"towtank/lib/spelling"
)

// checker validates a file before it runs. It visits the steps in order, and tracks which nodes, external hosts,
// networks, files and connections exist at each step.
type checker struct {
	file   *File
	errors errorList
	// readExternal reads a manifest that is not in the archive. If it is nil, only the archive's files can be applied.
	readExternal func(name string) ([]byte, error)

	commands     int // steps seen so far
	nodes        map[string]bool
	keptNodes    map[string]bool // the names that as= has given to nodes
	externals    map[string]bool
	domains      map[string]bool
	networks     map[string]bool
	networkSteps []Network
	options      map[string]bool
	// commandByName maps the name of a probe, connection or stream to the command that created it, or to "" once it is
	// closed.
	commandByName map[string]string
	// namespaces holds the namespaces that steps and manifests have used so far.
	namespaces map[string]bool
}

func (c *checker) check() {
	c.checkManifests()
	instances, err := c.file.Expand()
	if err != nil {
		c.errors.list = append(c.errors.list, err.(Errors)...)
		return
	}
	if c.appliesTooMuch(instances) {
		return
	}
	c.checkFileLevelCommands(c.file.Lines, 0)
	// With prefixes such as [sim], each backend runs different lines, so check the names for each backend separately.
	backends := []string{""}
	for i := range instances {
		if instances[i].backends != nil {
			backends = prefixBackends
			break
		}
	}
	for _, b := range backends {
		c.walk(instances, b)
	}
}

// checkManifests checks that the scenario's manifests can be written into one txtar archive and read back. Their names
// must be valid and unique, and no line in them may look like a file marker.
func (c *checker) checkManifests() {
	seen := map[string]bool{}
	for _, m := range c.file.Files {
		if seen[m.Name] || m.Name == "" || strings.TrimSpace(m.Name) != m.Name || strings.Contains(m.Name, "\n") {
			c.errors.add(c.file.Name, 0, "-- %s --: the archive has two files of this name, or it is not a name",
				m.Name)
		}
		seen[m.Name] = true
		for line := range bytes.Lines(m.Data) {
			if marker, ok := fileMarker(line); ok {
				c.errors.add(c.file.Name, 0, "-- %s --: the file has a line %q, which would begin another file", m.Name,
					marker)
			}
		}
	}
}

// checkFileLevelCommands checks the commands that apply to the whole file: "backends", "option" and "nodes". They must
// not be inside a loop, and only "option" may have a backend prefix such as [sim]. depth is the number of loops around
// the given lines.
func (c *checker) checkFileLevelCommands(lines []Line, depth int) {
	for i := range lines {
		l := &lines[i]
		switch l.Step.(type) {
		case BackendList, Option, Nodes:
			_, option := l.Step.(Option) // options can differ between backends
			if depth > 0 || (len(l.Only)+len(l.Except) > 0 && !option) {
				c.errors.add(c.file.Name, l.Number,
					"%s: concerns the whole file, so it cannot be in a loop or behind a prefix", Command(l.Step))
			}
		}
		if l.Loop != nil {
			c.checkFileLevelCommands(l.Loop.Body, depth+1)
		}
	}
}

// walk visits the steps that run on the given backend, and checks that each name is declared before it is used. If
// backend is "", it visits all steps. It first forgets the names from any earlier walk.
func (c *checker) walk(instances []Instance, backend string) {
	c.commands = 0
	c.nodes = nil
	c.keptNodes = map[string]bool{}
	c.domains = map[string]bool{}
	c.externals = map[string]bool{}
	c.networks = map[string]bool{}
	c.options = map[string]bool{}
	c.commandByName = map[string]string{}
	c.networkSteps = nil
	c.namespaces = map[string]bool{}
	for i := range instances {
		in := &instances[i]
		if !in.RunsOn(backend) && backend != "" {
			continue
		}
		v := &nameVisitor{c: c, in: in}
		in.Step.syntax(&syntax{names: v})
		for _, declare := range v.pendingDeclarations {
			declare(v)
		}
		v.declare()
		c.commands++
	}
}

// nameVisitor checks the names that one step uses and declares, such as the names of nodes, manifests and connections.
type nameVisitor struct {
	c  *checker
	in *Instance
	// pendingDeclarations run after all checks of the step, so that a step cannot use a name that it declares itself.
	pendingDeclarations []func(*nameVisitor)
}

// check validates the names that the argument or option p uses. If p declares a new name, check queues that declaration
// until the whole step has been checked.
func (v *nameVisitor) check(p *part) {
	if p.check != nil {
		p.check(v)
	}
	if p.declare != nil {
		v.pendingDeclarations = append(v.pendingDeclarations, p.declare)
	}
}

func (v *nameVisitor) failf(format string, a ...any) {
	number := v.in.Line.Number
	if len(v.in.Iter) > 0 && v.c.errors.has(number) {
		return // an earlier iteration has reported this line
	}
	a = append([]any{Command(v.in.Step)}, a...)
	v.c.errors.add(v.c.file.Name, number, "%s: "+format+strings.ReplaceAll(v.in.iterationSuffix(), "%", "%%"), a...)
}

// These patterns search a YAML manifest for namespaces that are named like a keyword of an address expression, such as
// svc or node. makesNamespace matches a document that creates a Namespace.
var (
	wordInYAML      = `"?:\s*["']?(` + strings.Join(addressWords, "|") + `)["']?\s*(?:[,}\n]|$)`
	namespaceInYAML = regexp.MustCompile(`\bnamespace` + wordInYAML)
	nameInYAML      = regexp.MustCompile(`\bname` + wordInYAML)
	// mayHaveWord is a prefilter for the two patterns above. It is much faster, because it begins with a literal.
	mayHaveWord    = regexp.MustCompile(`name(?:space)?` + wordInYAML)
	makesNamespace = regexp.MustCompile(`\bkind"?:\s*["']?Namespace\b`)
)

// declare records the options, nodes, external hosts, namespaces and networks that the step declares, and reports
// duplicates and misplaced commands.
func (v *nameVisitor) declare() {
	c := v.c
	switch s := v.in.Step.(type) {
	case BackendList:
		if c.commands > 0 {
			v.failf("must be the first command")
		}
	case Option:
		if c.nodes != nil {
			v.failf("must come before nodes")
		}
		for _, setting := range s.Settings {
			key := agentsettings.CanonicalOption(setting.Key)
			if c.options[key] {
				v.failf("%s is set twice", setting.Key)
			}
			c.options[key] = true
			var o Options
			if err := o.set(setting); err != nil {
				v.failf("%s: %v", setting.Key, err)
			}
		}
	case Nodes:
		if c.nodes != nil {
			v.failf("there is a nodes command before")
		}
		c.nodes = map[string]bool{}
		for _, n := range s.Names {
			if c.externals[n] {
				v.failf("%s is the name of an external host", n)
			}
			v.checkNotRouter(n)
			c.nodes[n] = true
		}
	case NodeJoin:
		if c.nodes == nil {
			v.failf("must come after nodes")
			c.nodes = map[string]bool{}
		}
		if c.externals[s.Name] {
			v.failf("%s is the name of an external host", s.Name)
		}
		if c.keptNodes[s.Name] {
			v.failf("%s is a name that as= has given to another node", s.Name)
		}
		v.checkNotRouter(s.Name)
		c.nodes[s.Name] = true
	case External:
		if c.externals[s.Name] || c.nodes[s.Name] || c.keptNodes[s.Name] {
			v.failf("there is already a node or an external host %s", s.Name)
		}
		v.checkNotRouter(s.Name)
		c.externals[s.Name] = true
		if len(c.externals) > MaxExternals {
			v.failf("found %d external hosts, allowed: at most %d, the addresses that the plan has for them",
				len(c.externals), MaxExternals)
		}
	case Namespace:
		c.namespaces[s.Name] = true
	case Pod:
		c.namespaces[s.Namespace] = true
	case CNI:
		c.namespaces[s.Pod.Namespace] = true
	case Apply:
		data, _ := v.in.Data(s.File)
		c.declareNamespacesIn(data)
	case Network:
		if c.networks[s.Name] {
			v.failf("there is already a network %s", s.Name)
		}
		if s.VLAN == 0 && (c.nodes[s.Name] || c.externals[s.Name]) {
			v.failf("there is already a node or an external host %s", s.Name)
		}
		c.networks[s.Name] = true
		for _, o := range c.networkSteps {
			switch {
			case o.CIDR.Overlaps(s.CIDR):
				v.failf("cidr: found %s, which overlaps %s of network %s", s.CIDR, o.CIDR, o.Name)
			case o.VLAN == s.VLAN && s.VLAN != 0:
				v.failf("vlan: found %d, which is that of network %s", s.VLAN, o.Name)
			}
			for _, name := range s.NodeNames() {
				if o.CIDR.Addr().Is6() == s.CIDR.Addr().Is6() && slices.Contains(o.NodeNames(), name) {
					v.failf("nodes: %s is in network %s, allowed: one network of each IP family", name, o.Name)
				}
			}
		}
		c.networkSteps = append(c.networkSteps, s)
	}
}

// declareNamespacesIn records the namespaces that a manifest uses or creates. It records only those that are named like
// a keyword of an address expression, such as svc or node.
func (c *checker) declareNamespacesIn(manifest []byte) {
	for document := range bytes.SplitSeq(manifest, []byte("\n---")) {
		if !mayHaveWord.Match(document) {
			continue
		}
		names := namespaceInYAML.FindAllSubmatch(document, -1)
		if makesNamespace.Match(document) {
			names = append(names, nameInYAML.FindAllSubmatch(document, -1)...)
		}
		for _, m := range names {
			c.namespaces[string(m[1])] = true
		}
	}
}

// failUnknown records the error that no earlier line declares the given name. The kind says what the name is for, such
// as "node". The message lists up to 20 of the knownNames.
func (v *nameVisitor) failUnknown(kind, name string, knownNames map[string]bool) {
	names := slices.Sorted(maps.Keys(knownNames))
	if len(names) == 0 {
		v.failf("unknown %s %q; none is declared before this line%s", kind, name, variableHint(name))
		return
	}
	allowed := strings.Join(names[:min(len(names), 20)], ", ")
	v.failf("unknown %s %q%s allowed: %s%s", kind, name, hint(name, names), allowed, variableHint(name))
}

// node checks that the node n has been declared. It accepts keywords such as controller, because the parser permits
// them only where they are valid.
func (v *nameVisitor) node(n NodeRef) {
	if n.Name == "" || n.Name == AllNodes || slices.Contains(reservedNames, n.Name) {
		return
	}
	if !v.c.nodes[n.Name] && !v.c.keptNodes[n.Name] {
		v.failUnknown("node", n.Name, v.c.nodes)
	}
}

// keptNode declares the name that a step gives to a node with as=NAME. A later step may give it to another node.
func (v *nameVisitor) keptNode(name string) {
	if v.c.nodes[name] || v.c.externals[name] || v.c.isRouter(name) {
		v.failf("as: %s is already the name of a node, an external host or a network", name)
	}
	v.c.keptNodes[name] = true
}

// machine checks that n is a declared node, external host or router, or a connected card of a node or a router.
func (v *nameVisitor) machine(n NodeRef) {
	name, card, isCard := strings.Cut(n.Name, "/")
	if v.c.isRouter(name) || (v.c.externals[name] && !isCard) {
		return
	}
	v.node(NodeRef{Name: name})
	hasNode := func(s Network) bool {
		// Only the run shows which node a name from as= stands for.
		return slices.Contains(s.NodeNames(), name) || (v.c.keptNodes[name] && s.Nodes != "")
	}
	if card == cards[1] && !slices.ContainsFunc(v.c.networkSteps, hasNode) {
		v.failf("%s is in no network; connect it with: network NET cidr=CIDR nodes=%s", n, name)
	}
}

// isRouter reports whether name is that of a network that is not a VLAN. The name then also stands for its router.
func (c *checker) isRouter(name string) bool {
	return slices.ContainsFunc(c.networkSteps, func(s Network) bool { return s.Name == name && s.VLAN == 0 })
}

// checkNotRouter checks that no router has the name of a new node or external host.
func (v *nameVisitor) checkNotRouter(name string) {
	if v.c.isRouter(name) {
		v.failf("%s is the name of a network and its router", name)
	}
}

func (v *nameVisitor) network(name string) {
	if name != "" && !v.c.networks[name] {
		v.failUnknown("network", name, v.c.networks)
	}
}

func (v *nameVisitor) file(name string) {
	if name == "" {
		return
	}
	if _, ok := v.c.file.Manifest(name); ok {
		return
	}
	if v.c.readExternal != nil {
		data, err := v.c.readExternal(name)
		if err == nil {
			v.c.file.Files = append(v.c.file.Files, Manifest{Name: name, Data: data, Beside: true})
			return
		}
		if !errors.Is(err, fs.ErrNotExist) {
			v.failf("%v", err)
			return
		}
	}
	known := map[string]bool{}
	for _, m := range v.c.file.Files {
		known[m.Name] = true
	}
	if len(known) == 0 {
		v.failf("unknown file %q; neither is it beside the scenario, nor has the scenario a section %q", name,
			"-- "+name+" --")
		return
	}
	v.failUnknown("file", name, known)
}

func (v *nameVisitor) pod(p PodRef) {
	if p.Backend != "" && !v.c.namespaces["backend"] {
		v.connection(p.Backend)
	}
}

// connection checks that an earlier step created a probe, connection or stream with the given name. The connection or
// stream may have been closed since.
func (v *nameVisitor) connection(name string) {
	if _, ok := v.c.commandByName[name]; ok {
		return
	}
	known := map[string]bool{}
	for n := range v.c.commandByName {
		known[n] = true
	}
	v.failUnknown("probe or connection", name, known)
}

func (v *nameVisitor) address(a Address) {
	// If a namespace is named like the keyword that a begins with, a may refer to a Pod in that namespace.
	if word, _, _ := strings.Cut(a.String(), "/"); slices.Contains(addressWords, word) && a.Kind != AddrNodePort {
		if v.c.namespaces[word] {
			return
		}
		if a.Kind == AddrPod {
			v.failf("found %q, allowed: %s", a, addressForms)
			return
		}
	}
	switch a.Kind {
	case AddrExternal:
		if v.c.externals[a.Name] || v.c.domains[a.Name] {
			return
		}
		if v.c.nodes[a.Name] {
			v.failf("unknown external host %q; did you mean the node, node/%s?", a.Name, a.Name)
			return
		}
		if hint := spelling.ServiceHint(a.Name); hint != "" {
			v.failf("unknown external host %q%s", a.Name, hint)
			return
		}
		if checkDomainName(a.Name) == nil {
			v.failf("unknown external host or domain name %q; declare a name with: dns %s ADDRESS, or write a "+
				"Service as svc/NAMESPACE/NAME", a.Name, a.Name)
			return
		}
		if spelling.Closest(a.Name, slices.Collect(maps.Keys(v.c.externals))) == "" {
			v.failf("unknown external host %q; a Pod is written with its namespace: default/%s, "+
				"and a Service as svc/default/%s", a.Name, a.Name, a.Name)
			return
		}
		v.failUnknown("external host", a.Name, v.c.externals)
	case AddrNode, AddrGateway, AddrNodePort:
		v.node(a.Node)
	case AddrBackend:
		v.connection(a.Name)
	}
}

// probe declares the name that a probe sets with as=NAME. Several probes may use the same name.
func (v *nameVisitor) probe(name string) {
	if name != "" && v.c.commandByName[name] == "" {
		v.c.commandByName[name] = "probe"
	}
}

// open declares the name of a new connection or stream. It records an error if a running stream has that name. The name
// of a connection can always be reused, because the connection may have ended in a way that shows only at run time.
func (v *nameVisitor) open(command, name string) {
	if v.c.commandByName[name] == "stream" {
		v.failf("the name %s is taken by an earlier stream", name)
	}
	v.c.commandByName[name] = command
}

// useOpen records an error unless the named connection or stream is open. command is "open" for a connection, and
// "stream" for a stream.
func (v *nameVisitor) useOpen(command, name string) {
	if v.c.commandByName[name] == command {
		return
	}
	known := map[string]bool{}
	for n, c := range v.c.commandByName {
		if c == command {
			known[n] = true
		}
	}
	if c := spelling.Closest(name, slices.Sorted(maps.Keys(known))); c == "" && v.c.commandByName[name] != "" {
		v.failf("%s is not an %s but a %s", name, command, v.c.commandByName[name])
		return
	}
	v.failUnknown(command, name, known)
}

func (v *nameVisitor) closeOpen(command, name string) {
	v.useOpen(command, name)
	if v.c.commandByName[name] == command {
		v.c.commandByName[name] = ""
	}
}
