package stored_test

import (
	"reflect"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/inspect/snapshot"
	"towtank/agent/observe/flowrecord"
	"towtank/scenarios/report/record"
)

// Without a name in its tag, a field is stored under its Go name, and renaming the field loses the stored values.
func TestStoredFieldsHaveJSONNames(t *testing.T) {
	for _, root := range []reflect.Type{
		reflect.TypeFor[snapshot.Node](),
		reflect.TypeFor[boundary.Claim](),
		reflect.TypeFor[record.Run](),
		reflect.TypeFor[flowrecord.File](),
		reflect.TypeFor[flowrecord.Record](),
		reflect.TypeFor[config.Settings](),
		reflect.TypeFor[v1beta1.Egress](),
		reflect.TypeFor[v1beta1.EgressGroup](),
		reflect.TypeFor[v1beta1.ExternalIPPool](),
		reflect.TypeFor[v1beta1.IPPool](),
	} {
		NewWithT(t).Expect(unnamedFields(root, map[reflect.Type]bool{})).To(BeEmpty(), "in %s", root)
	}
}

func TestUnnamedFieldsAreFound(t *testing.T) {
	type Embedded struct{ Plain int }
	type nested struct {
		OnlyOption int `json:",omitempty"`
	}
	type root struct {
		Embedded
		Named   map[string][]*nested `json:"named"`
		Skipped struct{ Any int }    `json:"-"`
	}
	found := unnamedFields(reflect.TypeFor[root](), map[reflect.Type]bool{})
	NewWithT(t).Expect(found).To(ConsistOf("stored_test.Embedded.Plain", "stored_test.nested.OnlyOption"))
}

// unnamedFields returns the exported fields without a JSON name in all of Towtank's structs that typ contains.
func unnamedFields(typ reflect.Type, visited map[reflect.Type]bool) (names []string) {
	if visited[typ] {
		return nil
	}
	visited[typ] = true
	switch typ.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return unnamedFields(typ.Elem(), visited)
	case reflect.Struct:
		if typ.PkgPath() != "" && !strings.HasPrefix(typ.PkgPath(), "towtank/") {
			return nil
		}
		for field := range typ.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if name == "-" || (!field.IsExported() && !field.Anonymous) {
				continue
			}
			if name == "" && !field.Anonymous { // The fields of an embedded struct are stored in its place.
				names = append(names, typ.String()+"."+field.Name)
			}
			names = append(names, unnamedFields(field.Type, visited)...)
		}
	}
	return names
}
