// Package needs finds the Services and hosts that containers are configured to connect to. Start with Find.
package needs

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
	"towtank/sim/kube"
)

// needFinder finds the Services and hosts that containers are configured to connect to. It searches their environment
// variables, command lines and ConfigMaps, but never reads a Secret.
type needFinder struct {
	Found
	byID  map[string]*untyped.Object
	hosts *hostFinder
	// servicesByEnvPrefix indexes Services by namespace/PREFIX, where PREFIX starts the environment variables that the
	// kubelet sets for the Service, as in PREFIX_SERVICE_HOST.
	servicesByEnvPrefix map[string]*untyped.Object
	// scanned caches the results of scanConfigMap, because many Pods share a ConfigMap.
	scanned map[configPart][]configMapTarget

	// workload is the Pod or workload that is being scanned, and seen has the destinations already recorded for it.
	workload *untyped.Object
	seen     map[dialTarget]bool
}

// configPart identifies one key of a ConfigMap, or all keys if key is empty. envName is set if the value is read into
// an environment variable of that name.
type configPart struct {
	configMap    *untyped.Object
	key, envName string
}

// configMapTarget is a destination that was found under key in a ConfigMap.
type configMapTarget struct {
	dialTarget
	key string
}

// Found has the destinations that the containers of the input are configured to connect to.
type Found struct {
	// Needs are the Services of the input.
	Needs []Need
	// Hosts are the other host names with a dot, and the IP addresses.
	Hosts []Need
	// Dangling are the names that look like Service names, but match no Service in the input.
	Dangling []Need
}

// Find scans the Pods and workloads among objects. byID has all objects of the input, including the ConfigMaps. Hosts
// outside the cluster are listed only if includeExternal is set.
func Find(objects []*untyped.Object, byID map[string]*untyped.Object, includeExternal bool) Found {
	f := &needFinder{byID: byID, hosts: newHostFinder(objects), servicesByEnvPrefix: map[string]*untyped.Object{}}
	f.scanned = map[configPart][]configMapTarget{}
	for _, o := range objects {
		if o.Is(kube.KindService) {
			f.servicesByEnvPrefix[o.Namespace+"/"+strings.ToUpper(strings.ReplaceAll(o.Name, "-", "_"))] = o
		}
	}
	f.hosts.includeExternal = includeExternal
	for _, o := range objects {
		spec := o.Pod().Map("spec")
		field := "spec"
		if spec == nil || (len(f.servicesByEnvPrefix) == 0 && !f.hosts.includeExternal) {
			continue
		}
		if !o.Is(kube.KindPod) {
			field = "spec.template.spec"
		}
		volumes := map[string]untyped.Fields{}
		for _, v := range spec.Maps("volumes") {
			volumes[v.Text("name")] = v
		}
		f.workload = o
		f.seen = map[dialTarget]bool{}
		for _, list := range []string{"containers", "initContainers"} {
			for i, c := range spec.Maps(list) {
				at := fmt.Sprintf("%s.%s[%d]", field, list, i)
				f.scanContainer(at, c)
				f.scanMounts(at, c, volumes)
			}
		}
	}
	return f.Found
}

// servesWorkload reports whether the Service svc selects the Pods of the current workload.
func (f *needFinder) servesWorkload(svc *untyped.Object) bool {
	selector := svc.Map("spec", "selector")
	labels := f.workload.Pod().Map("metadata", "labels")
	return svc.Namespace == f.workload.Namespace && len(selector) > 0 && untyped.Selects(selector, labels)
}

func (f *needFinder) record(d dialTarget, field, source string) {
	// The Service of another workload cannot be the program's own address, whatever the setting is called.
	if d.announced && (d.service == nil || f.servesWorkload(d.service)) {
		return
	}
	d.announced = false
	if f.seen[d] {
		return
	}
	f.seen[d] = true
	if d.service == nil {
		need := Need{WorkloadID: f.workload.ID(), Field: field, Host: d.host, Port: d.port, Source: escape.Line(source)}
		if f.hosts.includeExternal && strings.ContainsAny(d.host, ".:") {
			f.Hosts = append(f.Hosts, need)
		}
		if d.dangling {
			need.Namespace = f.workload.Namespace
			f.Dangling = append(f.Dangling, need)
		}
		return
	}
	f.Needs = append(f.Needs, Need{
		WorkloadID: f.workload.ID(), Field: field,
		Namespace: d.service.Namespace, Service: d.service.Name, Port: d.port,
		Source: escape.Line(source),
	})
}

func (f *needFinder) configMap(name string) *untyped.Object {
	return f.byID["ConfigMap "+f.workload.Namespace+"/"+name]
}

// scanConfigMap returns the distinct Services and hosts that a ConfigMap mentions. The argument part gives the
// ConfigMap, and says whether to search one key or all keys. The result is cached.
func (f *needFinder) scanConfigMap(part configPart) []configMapTarget {
	found, done := f.scanned[part]
	if done || part.configMap == nil {
		return found
	}
	data := part.configMap.Map("data")
	keys := []string{part.key}
	if part.key == "" {
		keys = slices.Sorted(maps.Keys(data))
	}
	seen := map[dialTarget]bool{}
	for _, key := range keys {
		for _, d := range f.hosts.find(part.configMap.Namespace, cmp.Or(part.envName, key), data.Text(key)) {
			if part.envName == "" {
				d = d.withPort(data.Text(portSetting(key)))
			}
			if !seen[d] {
				seen[d] = true
				found = append(found, configMapTarget{d, key})
			}
		}
	}
	f.scanned[part] = found
	return found
}

func (f *needFinder) recordConfigMapTarget(c configMapTarget, configMap *untyped.Object, field string) {
	f.record(c.dialTarget, field, "key "+c.key+" of "+configMap.ID())
}

// scanContainer records the Services and hosts that a container mentions in its env, envFrom, command and args. field
// is the container's field path, such as "spec.containers[0]".
func (f *needFinder) scanContainer(field string, container untyped.Fields) {
	env := environment{finder: f, envFrom: container.Maps("envFrom"), values: map[string]string{}}
	var later []func() // a port may be set after its host
	noteVariable := func(d dialTarget, at, name string) {
		later = append(later, func() {
			port, _ := env.lookUp(portSetting(name))
			f.record(d.withPort(port), at, "env "+name)
		})
	}
	for i, v := range container.Maps("env") {
		name := v.Text("name")
		at := fmt.Sprintf("%s.env[%d]", field, i)
		ref := v.Map("valueFrom", "configMapKeyRef")
		switch configMap := f.configMap(ref.Text("name")); {
		case configMap != nil && ref.Text("key") != "":
			env.values[name] = configMap.Text("data", ref.Text("key"))
			for _, c := range f.scanConfigMap(configPart{configMap, ref.Text("key"), name}) {
				noteVariable(c.dialTarget, at, name)
			}
		case v.Text("valueFrom", "fieldRef", "fieldPath") == "metadata.namespace":
			env.values[name] = f.workload.Namespace
		case v["valueFrom"] != nil:
			env.values[name] = unknownValue
		default:
			env.values[name] = env.expand(v.Text("value"))
			for _, d := range f.hosts.find(f.workload.Namespace, name, env.values[name]) {
				noteVariable(d, at, name)
			}
		}
	}
	for _, note := range later {
		note()
	}
	for i, from := range env.envFrom {
		configMap := f.configMap(from.Text("configMapRef", "name"))
		for _, c := range f.scanConfigMap(configPart{configMap: configMap}) {
			if _, overridden := env.values[from.Text("prefix")+c.key]; !overridden {
				f.recordConfigMapTarget(c, configMap, fmt.Sprintf("%s.envFrom[%d]", field, i))
			}
		}
	}
	flag := "" // the previous word, if this one may be its value
	for _, list := range []string{"command", "args"} {
		for i, word := range container.Texts(list) {
			for _, d := range f.hosts.find(f.workload.Namespace, flag, env.expand(word)) {
				name, _, _ := strings.Cut(cmp.Or(flag, word), "=")
				port := env.expand(valueOfFlag(container.Texts(list), portSetting(name)))
				f.record(d.withPort(port), fmt.Sprintf("%s.%s[%d]", field, list, i), list)
			}
			flag = ""
			if strings.HasPrefix(word, "-") && !strings.Contains(word, "=") {
				flag = word
			}
		}
	}
}

// valueOfFlag searches a command line for the given flag, written as "FLAG=VALUE" or "FLAG VALUE", and returns the
// value. It returns "" if the flag is absent.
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

// scanMounts records the Services and hosts that are mentioned in the ConfigMaps which the container mounts. The
// argument field is the container's field path, such as "spec.containers[0]". The map volumes has the Pod's volumes, by
// name.
func (f *needFinder) scanMounts(field string, container untyped.Fields, volumes map[string]untyped.Fields) {
	for i, mount := range container.Maps("volumeMounts") {
		volume, subPath := volumes[mount.Text("name")], mount.Text("subPath")
		sources := []untyped.Fields{volume.Map("configMap")}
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
				for _, c := range f.scanConfigMap(configPart{configMap: configMap, key: key}) {
					f.recordConfigMapTarget(c, configMap, fmt.Sprintf("%s.volumeMounts[%d]", field, i))
				}
			}
		}
	}
}

// environment holds the environment variables of a container, as far as the manifests show them.
type environment struct {
	finder  *needFinder
	envFrom []untyped.Fields
	values  map[string]string
}

const (
	// unknownValue is the placeholder for a value that is not known. It is accepted in a host name, but cannot occur in
	// a Service's name.
	unknownValue = "_"
	// maxValueLength limits the text that replaces a $(NAME) reference, so that nested references cannot grow
	// exponentially.
	maxValueLength = 256
	// maxEnvFromSources limits how many entries of envFrom are searched for a variable.
	maxEnvFromSources = 32
)

// expand replaces each $(NAME) in text with the value of that environment variable, much as a kubelet does. A variable
// whose value is unknown or too long becomes the placeholder unknownValue.
func (e environment) expand(text string) string {
	var b strings.Builder
	for {
		before, rest, found := strings.Cut(text, "$(")
		name, after, closed := strings.Cut(rest, ")")
		if !found || !closed {
			return b.String() + text
		}
		b.WriteString(before)
		if value, ok := e.lookUp(name); ok && len(value) <= maxValueLength && !strings.HasSuffix(before, "$") {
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
	for _, from := range slices.Backward(e.envFrom[max(0, len(e.envFrom)-maxEnvFromSources):]) {
		key, ok := strings.CutPrefix(name, from.Text("prefix"))
		if configMap := e.finder.configMap(from.Text("configMapRef", "name")); ok && configMap != nil {
			if value, ok := configMap.Map("data")[key].(string); ok {
				return value, true
			}
		}
	}
	linked := func(suffix string) *untyped.Object {
		if prefix, ok := strings.CutSuffix(name, suffix); ok {
			return e.finder.servicesByEnvPrefix[e.finder.workload.Namespace+"/"+prefix]
		}
		return nil
	}
	if svc := linked("_SERVICE_HOST"); svc != nil {
		return svc.Name + "." + svc.Namespace + ".svc", true
	}
	if svc := linked("_SERVICE_PORT"); svc != nil && len(svc.List("spec", "ports")) > 0 {
		first, _ := svc.List("spec", "ports")[0].(map[string]any)
		return fmt.Sprint(untyped.Fields(first).Number("port")), true
	}
	return "", false
}
