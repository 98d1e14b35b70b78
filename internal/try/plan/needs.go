package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/internal/ground/plain"
	"towtank/sim/kube"
)

// needFinder looks for the names of Services in the configuration of containers. It never reads a Secret.
type needFinder struct {
	*Plan
	hosts *hosts
	// links has the Services by namespace and by the prefix of the variables that a kubelet sets for them.
	links map[string]*object
	// scanned has the results for ConfigMaps, which many Pods share.
	scanned map[configPart][]configured

	// The Pod or workload that is being read, and what it is already known to need.
	of   *object
	seen map[dial]bool
}

// configPart is one key of a ConfigMap, read as the variable of the given name; or all keys, if both are empty.
type configPart struct {
	configMap *object
	key, as   string
}

// configured is a Service that a key of a ConfigMap names.
type configured struct {
	dial
	key string
}

func (p *Plan) findNeeds() {
	f := &needFinder{Plan: p, hosts: newHosts(p.kept), links: map[string]*object{}}
	f.scanned = map[configPart][]configured{}
	for _, o := range p.kept {
		if o.is(kube.KindService) {
			f.links[o.namespace+"/"+strings.ToUpper(strings.ReplaceAll(o.name, "-", "_"))] = o
		}
	}
	f.hosts.outside = p.HasPolicies() || p.Foreign != nil // nothing else can block a host outside the cluster
	for _, o := range p.kept {
		spec := o.pod().Map("spec")
		field := "spec"
		if spec == nil || (len(f.links) == 0 && !f.hosts.outside) {
			continue
		}
		if !o.is(kube.KindPod) {
			field = "spec.template.spec"
		}
		volumes := map[string]Fields{}
		for _, v := range spec.Maps("volumes") {
			volumes[v.Text("name")] = v
		}
		f.of = o
		f.seen = map[dial]bool{}
		for _, list := range []string{"containers", "initContainers"} {
			for i, c := range spec.Maps(list) {
				at := fmt.Sprintf("%s.%s[%d]", field, list, i)
				f.variables(at, c)
				f.mounts(at, c, volumes)
			}
		}
	}
}

func (f *needFinder) note(d dial, field, source string) {
	if f.seen[d] {
		return
	}
	f.seen[d] = true
	if d.service == nil {
		need := Need{Of: f.of.id(), Field: field, Host: d.host, Port: d.port, Source: plain.Line(source)}
		if f.hosts.outside && strings.Contains(d.host, ".") {
			f.Hosts = append(f.Hosts, need)
		}
		if d.dangling {
			need.Namespace = f.of.namespace
			f.Dangling = append(f.Dangling, need)
		}
		return
	}
	f.Needs = append(f.Needs, Need{
		Of: f.of.id(), Field: field, Namespace: d.service.namespace, Service: d.service.name, Port: d.port,
		Source: plain.Line(source),
	})
}

func (f *needFinder) configMap(name string) *object {
	return f.named["ConfigMap "+f.of.namespace+"/"+name]
}

// scan returns what a part of a ConfigMap names.
func (f *needFinder) scan(part configPart) []configured {
	found, done := f.scanned[part]
	if done || part.configMap == nil {
		return found
	}
	data := part.configMap.Map("data")
	keys := []string{part.key}
	if part.key == "" {
		keys = slices.Sorted(maps.Keys(data))
	}
	seen := map[dial]bool{}
	for _, key := range keys {
		for _, d := range f.hosts.find(part.configMap.namespace, cmp.Or(part.as, key), data.Text(key)) {
			if part.as == "" {
				d = d.withPort(data.Text(portSetting(key)))
			}
			if !seen[d] {
				seen[d] = true
				found = append(found, configured{d, key})
			}
		}
	}
	f.scanned[part] = found
	return found
}

func (f *needFinder) noteConfigured(c configured, configMap *object, field string) {
	f.note(c.dial, field, "key "+c.key+" of "+configMap.id())
}

// variables reads the env, envFrom, command and args of a container.
func (f *needFinder) variables(field string, container Fields) {
	env := environment{finder: f, from: container.Maps("envFrom"), values: map[string]string{}}
	var later []func() // a port may be set after its host
	noteVariable := func(d dial, at, name string) {
		later = append(later, func() {
			port, _ := env.lookUp(portSetting(name))
			f.note(d.withPort(port), at, "env "+name)
		})
	}
	for i, v := range container.Maps("env") {
		name := v.Text("name")
		at := fmt.Sprintf("%s.env[%d]", field, i)
		ref := v.Map("valueFrom", "configMapKeyRef")
		switch configMap := f.configMap(ref.Text("name")); {
		case configMap != nil && ref.Text("key") != "":
			env.values[name] = configMap.Text("data", ref.Text("key"))
			for _, c := range f.scan(configPart{configMap, ref.Text("key"), name}) {
				noteVariable(c.dial, at, name)
			}
		case v.Text("valueFrom", "fieldRef", "fieldPath") == "metadata.namespace":
			env.values[name] = f.of.namespace
		case v["valueFrom"] != nil:
			env.values[name] = unknownValue
		default:
			env.values[name] = env.expand(v.Text("value"))
			for _, d := range f.hosts.find(f.of.namespace, name, env.values[name]) {
				noteVariable(d, at, name)
			}
		}
	}
	for _, note := range later {
		note()
	}
	for i, from := range env.from {
		configMap := f.configMap(from.Text("configMapRef", "name"))
		for _, c := range f.scan(configPart{configMap: configMap}) {
			if _, overridden := env.values[from.Text("prefix")+c.key]; !overridden {
				f.noteConfigured(c, configMap, fmt.Sprintf("%s.envFrom[%d]", field, i))
			}
		}
	}
	flag := "" // the previous word, if this one may be its value
	for _, list := range []string{"command", "args"} {
		for i, word := range container.Texts(list) {
			for _, d := range f.hosts.find(f.of.namespace, flag, env.expand(word)) {
				name, _, _ := strings.Cut(cmp.Or(flag, word), "=")
				port := env.expand(valueOfFlag(container.Texts(list), portSetting(name)))
				f.note(d.withPort(port), fmt.Sprintf("%s.%s[%d]", field, list, i), list)
			}
			flag = ""
			if strings.HasPrefix(word, "-") && !strings.Contains(word, "=") {
				flag = word
			}
		}
	}
}

// valueOfFlag returns the value that follows a flag, or "".
func valueOfFlag(words []string, flag string) string {
	for i, word := range words {
		if value, ok := strings.CutPrefix(word, flag+"="); ok && flag != "" {
			return value
		} else if word == flag && flag != "" && i+1 < len(words) {
			return words[i+1]
		}
	}
	return ""
}

// mounts reads the ConfigMaps that a container mounts.
func (f *needFinder) mounts(field string, container Fields, volumes map[string]Fields) {
	for i, mount := range container.Maps("volumeMounts") {
		volume, subPath := volumes[mount.Text("name")], mount.Text("subPath")
		sources := []Fields{volume.Map("configMap")}
		for _, s := range volume.Maps("projected", "sources") {
			sources = append(sources, s.Map("configMap"))
		}
		for _, source := range sources {
			configMap := f.configMap(source.Text("name"))
			items := source.Maps("items")
			var keys []string
			if len(items) == 0 {
				keys = []string{subPath} // all keys, if it is empty
			}
			for _, item := range items {
				if subPath == "" || strings.HasPrefix(item.Text("path")+"/", subPath+"/") {
					keys = append(keys, item.Text("key"))
				}
			}
			for _, key := range keys {
				for _, c := range f.scan(configPart{configMap: configMap, key: key}) {
					f.noteConfigured(c, configMap, fmt.Sprintf("%s.volumeMounts[%d]", field, i))
				}
			}
		}
	}
}

// environment has the variables of a container, as far as the input shows them.
type environment struct {
	finder *needFinder
	from   []Fields
	values map[string]string
}

const (
	// unknownValue stands for a value that is not known. It may be part of a host name, and is in no Service's name.
	unknownValue = "_"
	// longestValue limits what replaces a reference, so that references to references cannot multiply the text.
	longestValue = 256
	// mostSources limits how many entries of envFrom are searched for a reference.
	mostSources = 32
)

// expand replaces the references of the form $(NAME), as a kubelet does.
func (e environment) expand(text string) string {
	var b strings.Builder
	for {
		before, rest, found := strings.Cut(text, "$(")
		name, after, closed := strings.Cut(rest, ")")
		if !found || !closed {
			return b.String() + text
		}
		b.WriteString(before)
		if value, ok := e.lookUp(name); ok && len(value) <= longestValue && !strings.HasSuffix(before, "$") {
			b.WriteString(value)
		} else if strings.Contains(name, " ") {
			b.WriteString(" " + name + " ") // a shell command
		} else {
			b.WriteString(unknownValue)
		}
		text = after
	}
}

func (e environment) lookUp(name string) (string, bool) {
	if value, ok := e.values[name]; ok {
		return value, true
	}
	for _, from := range slices.Backward(e.from[max(0, len(e.from)-mostSources):]) {
		key, ok := strings.CutPrefix(name, from.Text("prefix"))
		if configMap := e.finder.configMap(from.Text("configMapRef", "name")); ok && configMap != nil {
			if value, ok := configMap.Map("data")[key].(string); ok {
				return value, true
			}
		}
	}
	linked := func(suffix string) *object {
		if prefix, ok := strings.CutSuffix(name, suffix); ok {
			return e.finder.links[e.finder.of.namespace+"/"+prefix]
		}
		return nil
	}
	if svc := linked("_SERVICE_HOST"); svc != nil {
		return svc.name + "." + svc.namespace + ".svc", true
	}
	if svc := linked("_SERVICE_PORT"); svc != nil && len(svc.List("spec", "ports")) > 0 {
		first, _ := svc.List("spec", "ports")[0].(map[string]any)
		return fmt.Sprint(Fields(first).Number("port")), true
	}
	return "", false
}
