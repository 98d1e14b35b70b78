package stored_test

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	"github.com/onsi/gomega/types"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"towtank/agent/config/settings"
)

// chosenSettings has, by release, the values that the stored Helm values and ConfigMap give to some settings. A setting
// that the files omit has the current default.
var chosenSettings = map[string]types.GomegaMatcher{
	"0.1.0": haveSettings("enforce", true, false),
	"0.2.0": haveSettings("enforce", true, false),
	"0.3.0": haveSettings("enforce", true, false),
	"0.4.0": haveSettings("enforce", true, false),
	"0.5.0": haveSettings("audit", true, false),
	"0.6.0": haveSettings("enforce", false, true),
	"0.7.0": haveSettings("enforce", true, false),
	"0.8.0": haveSettings("enforce", true, false),
}

func haveSettings(networkPolicy string, strictEgress, failback bool) types.GomegaMatcher {
	return And(
		HaveField("NetworkPolicy", networkPolicy),
		HaveField("StrictEgress", strictEgress),
		HaveField("Failback", failback))
}

// expectSettings reads a settings file as an agent does, and checks its values.
func expectSettings(g Gomega, version string, text []byte) {
	file, err := settings.Parse(text)
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(file.Validate()).To(Succeed())
	expectRetiredNotes(g, version, file.RetiredNotes)

	config := file.Settings
	g.Expect(config).To(chosenSettings[version])
	g.Expect(config.TunnelType).To(Equal("geneve"))
	g.Expect(config.ProxyAll).To(Equal(version >= "0.2.0"))
	if version == "0.1.0" {
		g.Expect(fmt.Sprint(config.ServiceCIDRs)).To(Equal("[10.96.0.0/16]"))
	}
}

func TestConfigMap(t *testing.T) {
	forEachRelease(t, "configmap.yaml", func(_ *testing.T, g Gomega, file storedFile) {
		var configMap corev1.ConfigMap
		g.Expect(yaml.UnmarshalStrict(file.data, &configMap)).To(Succeed())
		expectSettings(g, file.version, []byte(configMap.Data["settings.yaml"]))
	})
}

// helm upgrade --reuse-values checks all values of the installed release against the schema of the new chart, and then
// copies the key settings into the ConfigMap.
func TestHelmValues(t *testing.T) {
	chart := readChartSchema(NewWithT(t))
	forEachRelease(t, "values.yaml", func(_ *testing.T, g Gomega, file storedFile) {
		var values map[string]any
		g.Expect(yaml.UnmarshalStrict(file.data, &values)).To(Succeed())
		g.Expect(chart.refusals(chart, "", values)).To(BeEmpty())
		text, err := yaml.Marshal(values["settings"])
		g.Expect(err).NotTo(HaveOccurred())
		expectSettings(g, file.version, text)
	})
}

func TestSchemaRefusalsAreFound(t *testing.T) {
	g := NewWithT(t)
	chart := readChartSchema(g)
	var values map[string]any
	text := "{removed: 1, ovs: {enabled: 1}, settings: {trafficMode: removed, serviceCIDRs: [1]}}"
	g.Expect(yaml.Unmarshal([]byte(text), &values)).To(Succeed())
	g.Expect(chart.refusals(chart, "", values)).To(
		ConsistOf(".removed", ".ovs.enabled", ".settings.trafficMode", ".settings.serviceCIDRs[]"))
}

// schema has the keywords of JSON Schema that restrict the keys and types of the chart's values.
type schema struct {
	Ref                  string             `json:"$ref"`
	Definitions          map[string]*schema `json:"definitions"`
	Type                 any                `json:"type"` // a name, or a list of names
	Enum                 []any              `json:"enum"`
	Items                *schema            `json:"items"`
	Properties           map[string]*schema `json:"properties"`
	AdditionalProperties any                `json:"additionalProperties"`
}

func readChartSchema(g Gomega) (chart *schema) {
	data, err := os.ReadFile("../../../deploy/chart/values.schema.json")
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(json.Unmarshal(data, &chart)).To(Succeed())
	return chart
}

// refusals returns the paths of the parts of value that s does not allow. root has the definitions.
func (s *schema) refusals(root *schema, at string, value any) (paths []string) {
	if name, isRef := strings.CutPrefix(s.Ref, "#/definitions/"); isRef {
		return root.Definitions[name].refusals(root, at, value)
	}
	if !s.allowsTypeOf(value) || (s.Enum != nil && !slices.Contains(s.Enum, value)) {
		return []string{at}
	}
	if list, isList := value.([]any); isList && s.Items != nil {
		for _, item := range list {
			paths = append(paths, s.Items.refusals(root, at+"[]", item)...)
		}
	}
	object, _ := value.(map[string]any)
	for key, item := range object {
		if property := s.Properties[key]; property != nil {
			paths = append(paths, property.refusals(root, at+"."+key, item)...)
		} else if s.AdditionalProperties == false {
			paths = append(paths, at+"."+key)
		}
	}
	return paths
}

func (s *schema) allowsTypeOf(value any) bool {
	allowed, isList := s.Type.([]any)
	if !isList {
		allowed = []any{s.Type}
	}
	name := "null"
	switch value.(type) {
	case bool:
		name = "boolean"
	case float64:
		name = "integer" // The chart has no fractions.
	case string:
		name = "string"
	case []any:
		name = "array"
	case map[string]any:
		name = "object"
	}
	return s.Type == nil || slices.Contains(allowed, any(name))
}
