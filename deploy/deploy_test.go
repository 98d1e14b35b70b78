package deploy_test

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/config/settings"
	"towtank/deploy"
	"towtank/sim/kube"
)

// clusterWithManifests applies all manifests to a simulated cluster. It fails the test on unknown fields, wrong types,
// and selectors that do not match their templates.
func clusterWithManifests(t *testing.T) *kube.Cluster {
	t.Helper()
	c, err := kube.New(kube.Config{Now: time.Now, IPv4: true})
	if err != nil {
		t.Fatal(err)
	}
	for name, data := range map[string][]byte{"towtank.yaml": deploy.All, "uninstall.yaml": deploy.Uninstall} {
		results, err := c.Apply(data, name)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range results {
			if r.Action != "created" {
				t.Errorf("%s: %s: given twice", name, r)
			}
		}
	}
	return c
}

func get[T runtime.Object](t *testing.T, c *kube.Cluster, kind kube.Kind, name string) T {
	t.Helper()
	o, err := c.Get(kind, "kube-system", name)
	if err != nil {
		t.Fatal(err)
	}
	return o.(T)
}

// The manifests are valid, and the volumes, ServiceAccounts and ConfigMaps that they refer to exist.
func TestManifests(t *testing.T) {
	c := clusterWithManifests(t)
	agent := get[*appsv1.DaemonSet](t, c, kube.KindDaemonSet, "towtank-agent").Spec.Template.Spec
	controller := get[*appsv1.Deployment](t, c, kube.KindDeployment, "towtank-controller").Spec.Template.Spec
	ovs := get[*appsv1.DaemonSet](t, c, kube.KindDaemonSet, "towtank-ovs").Spec.Template.Spec
	uninstall := get[*appsv1.DaemonSet](t, c, kube.KindDaemonSet, "towtank-uninstall").Spec.Template.Spec
	specs := map[string]corev1.PodSpec{"agent": agent, "controller": controller, "ovs": ovs, "uninstall": uninstall}
	for name, spec := range specs {
		if spec.AutomountServiceAccountToken == nil { // otherwise the Pod does not use the Kubernetes API
			get[*corev1.ServiceAccount](t, c, "ServiceAccount", spec.ServiceAccountName)
		}
		volumes := map[string]bool{}
		used := map[string]bool{}
		for _, v := range spec.Volumes {
			volumes[v.Name] = true
			if v.ConfigMap != nil {
				get[*corev1.ConfigMap](t, c, "ConfigMap", v.ConfigMap.Name)
			}
		}
		for _, container := range slices.Concat(spec.InitContainers, spec.Containers) {
			if strings.ContainsAny(container.Image, "/") {
				t.Errorf("%s: image %s names a registry", name, container.Image)
			}
			_, tag, hasTag := strings.Cut(container.Image, ":")
			if !hasTag || tag == "latest" || container.ImagePullPolicy != corev1.PullIfNotPresent {
				t.Errorf("%s: image %s with pull policy %q: what is loaded into a node by hand would not be used",
					name, container.Image, container.ImagePullPolicy)
			}
			for _, m := range container.VolumeMounts {
				used[m.Name] = true
				if !volumes[m.Name] {
					t.Errorf("%s: container %s mounts %s, which is no volume", name, container.Name, m.Name)
				}
			}
		}
		if !maps.Equal(volumes, used) {
			t.Errorf("%s: volumes %v, mounted %v", name, volumes, used)
		}
	}
}

// The ConfigMap's settings are valid, and its CNI configuration names towtank-cni.
func TestConfigMap(t *testing.T) {
	files := get[*corev1.ConfigMap](t, clusterWithManifests(t), "ConfigMap", "towtank-agent").Data
	path := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(path, []byte(files["settings.yaml"]), 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := settings.Read(path)
	if err != nil || s.ServiceCIDRs == nil || len(s.ServiceCIDRs) > 0 { // the agents discover the CIDRs
		t.Errorf("settings: %+v, %v", s, err)
	}
	var cni struct {
		Plugins []struct{ Type string }
	}
	err = yaml.Unmarshal([]byte(files["10-towtank.conflist"]), &cni)
	if err != nil || len(cni.Plugins) == 0 || cni.Plugins[0].Type != "towtank-cni" {
		t.Errorf("CNI configuration: %+v, %v", cni, err)
	}
}

// crdSchema is the part of a schema that is compared with the Go types.
type crdSchema struct {
	Type                 string               `json:"type"`
	Properties           map[string]crdSchema `json:"properties"`
	Items                *crdSchema           `json:"items"`
	AdditionalProperties *crdSchema           `json:"additionalProperties"`
	Required             []string             `json:"required"`
}

// The Go types and the CRD schemas must have the same fields with the same types, because the API server drops fields
// that a schema lacks. The crdtest module checks the validation of values.
func TestSchemas(t *testing.T) {
	types := map[string]any{
		"Egress": v1beta1.Egress{}, "ExternalIPPool": v1beta1.ExternalIPPool{}, "EgressGroup": v1beta1.EgressGroup{},
		"IPPool": v1beta1.IPPool{},
	}
	for _, doc := range bytes.Split(deploy.CRDs, []byte("\n---\n")) {
		var crd struct {
			Metadata metav1.ObjectMeta
			Spec     struct {
				Group    string
				Names    struct{ Kind, Plural string }
				Versions []struct {
					Name   string
					Schema struct{ OpenAPIV3Schema crdSchema }
				}
			}
		}
		if err := yaml.Unmarshal(doc, &crd); err != nil {
			t.Fatal(err)
		}
		kind := crd.Spec.Names.Kind
		k, ok := kube.KindOfResource(kube.Kind(kind).Resource())
		plural := crd.Spec.Names.Plural
		apiVersion := crd.Spec.Group + "/" + crd.Spec.Versions[0].Name
		if !ok || k.Resource().Resource != plural || apiVersion != k.APIVersion() {
			t.Errorf("%s: %s of %s is not the resource that the clients use", crd.Metadata.Name, plural, crd.Spec.Group)
		}
		for _, v := range crd.Spec.Versions {
			compare(t, kind+" "+v.Name, reflect.TypeOf(types[kind]), v.Schema.OpenAPIV3Schema)
		}
		delete(types, kind)
	}
	for kind := range types {
		t.Errorf("%s has no definition", kind)
	}
}

// keptFromAntrea matches the fields that a schema has only so that the API server keeps them in Antrea's objects.
var keptFromAntrea = regexp.MustCompile(`^IPPool \w+\.spec\.ipRanges\[\]\.(gateway|prefixLength|vlan)$`)

// compare compares a type with a schema, field by field.
func compare(t *testing.T, path string, typ reflect.Type, s crdSchema) {
	t.Helper()
	for typ.Kind() == reflect.Pointer {
		typ = typ.Elem()
	}
	if typ == reflect.TypeFor[metav1.ObjectMeta]() {
		return // the API server defines this schema
	}
	schemaTypes := map[reflect.Kind]string{
		reflect.String: "string", reflect.Int: "integer", reflect.Int32: "integer",
		reflect.Slice: "array", reflect.Struct: "object", reflect.Map: "object",
	}
	want := schemaTypes[typ.Kind()]
	if typ == reflect.TypeFor[metav1.Time]() {
		want = "string"
	}
	if s.Type != want {
		t.Errorf("%s: the schema says %q, the type is %s", path, s.Type, typ)
	}
	switch {
	case want == "array" && s.Items != nil:
		compare(t, path+"[]", typ.Elem(), *s.Items)
	case typ.Kind() == reflect.Map && s.AdditionalProperties != nil:
		compare(t, path+"{}", typ.Elem(), *s.AdditionalProperties)
	case want == "object" && typ.Kind() == reflect.Struct:
		fields := jsonFields(typ)
		for name, f := range fields {
			p, ok := s.Properties[name]
			if !ok {
				t.Errorf("%s.%s is not in the schema", path, name)
				continue
			}
			compare(t, path+"."+name, f, p)
		}
		for name := range s.Properties {
			if fields[name] == nil && !keptFromAntrea.MatchString(path+"."+name) {
				t.Errorf("%s.%s is in the schema only", path, name)
			}
		}
		for _, name := range s.Required {
			if fields[name] == nil {
				t.Errorf("%s.%s is required and not there", path, name)
			}
		}
	case typ.Kind() == reflect.Slice || typ.Kind() == reflect.Map:
		t.Errorf("%s: the schema does not say of what", path)
	}
}

func jsonFields(typ reflect.Type) map[string]reflect.Type {
	out := map[string]reflect.Type{}
	for i := range typ.NumField() {
		f := typ.Field(i)
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if name == "" {
			maps.Copy(out, jsonFields(f.Type))
			continue
		}
		out[name] = f.Type
	}
	return out
}

// The README builds the image that the Job runs, and pushes what it built.
func TestImageOfTheFuzzer(t *testing.T) {
	image := regexp.MustCompile(`(?:REGISTRY/)?(towtank[a-z-]*:[0-9.]+)`)
	names := map[string]bool{}
	for _, file := range []string{"fuzz/README.md", "fuzz/Dockerfile", "fuzz/job.yaml"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		found := image.FindAllStringSubmatch(string(text), -1)
		if len(found) == 0 {
			t.Errorf("%s names no image", file)
		}
		for _, m := range found {
			names[m[1]] = true
		}
	}
	if len(names) != 1 {
		t.Errorf("the images are %v, want one", slices.Sorted(maps.Keys(names)))
	}
}
