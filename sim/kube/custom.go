package kube

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// This file accepts the custom resources whose definitions the cluster has. No controller acts on them, so the cluster
// only remembers their manifests, to report whether a later Apply or DeleteFile changes anything.

const kindDefinition Kind = "CustomResourceDefinition"

// definition is the part of a CustomResourceDefinition that identifies its resources.
type definition struct {
	kind string
	// apiVersions has the group with each version, as in "example.com/v1".
	apiVersions  []string
	isNamespaced bool
}

func definitionOf(crd *unstructured.Unstructured) definition {
	text := func(fields map[string]any, path ...string) string {
		value, _, _ := unstructured.NestedString(fields, path...) // a malformed definition defines nothing
		return value
	}
	d := definition{
		kind:         text(crd.Object, "spec", "names", "kind"),
		isNamespaced: text(crd.Object, "spec", "scope") != "Cluster",
	}
	field, _, _ := unstructured.NestedFieldNoCopy(crd.Object, "spec", "versions")
	versions, _ := field.([]any)
	for _, version := range versions {
		if fields, _ := version.(map[string]any); fields["served"] != false {
			d.apiVersions = append(d.apiVersions, text(crd.Object, "spec", "group")+"/"+text(fields, "name"))
		}
	}
	return d
}

// definitions returns the stored CustomResourceDefinitions.
func (c *Cluster) definitions() (list []definition) {
	for _, o := range c.List(kindDefinition) {
		list = append(list, definitionOf(o.(*unstructured.Unstructured)))
	}
	return list
}

// customResource is a manifest of a kind that a definition describes.
type customResource struct {
	header
	data string
}

// findCustom returns the custom resource with the header h and the JSON data, if one of the definitions describes it.
// Otherwise it returns nil, and adds what it knows about the kind to the problem of the unknown manifest.
func findCustom(definitions []definition, h header, data []byte, problem *Problem) *customResource {
	for _, d := range definitions {
		switch {
		case d.kind != h.Kind || h.Kind == "":
		case !slices.Contains(d.apiVersions, h.APIVersion):
			problem.Field = "apiVersion"
			problem.Text = fmt.Sprintf("found %q for kind %s, allowed: %s", h.APIVersion, h.Kind,
				strings.Join(d.apiVersions, ", "))
		case h.Metadata.Name == "":
			*problem = Problem{Field: "metadata.name", Text: "is required"}
			return nil
		default:
			if !d.isNamespaced {
				h.Metadata.Namespace = ""
			} else if h.Metadata.Namespace == "" {
				h.Metadata.Namespace = "default"
			}
			return &customResource{h, string(data)}
		}
	}
	return nil
}

func (r *customResource) key() string {
	group, _, _ := strings.Cut(r.APIVersion, "/")
	return group + " " + r.describe()
}

func (r *customResource) result(action string) Result {
	return Result{Kind: Kind(r.Kind), Namespace: r.Metadata.Namespace, Name: r.Metadata.Name, Action: action, NoEffect: true}
}

func (c *Cluster) applyCustom(r *customResource) Result {
	old, exists := c.customResources[r.key()]
	if c.customResources == nil {
		c.customResources = map[string]string{}
	}
	c.customResources[r.key()] = r.data
	switch {
	case !exists:
		return r.result("created")
	case old != r.data:
		return r.result("configured")
	}
	return r.result("unchanged")
}

func (c *Cluster) deleteCustom(r *customResource) (Result, error) {
	if _, exists := c.customResources[r.key()]; !exists {
		return Result{}, fmt.Errorf("%s not found", r.describe())
	}
	delete(c.customResources, r.key())
	return r.result("deleted"), nil
}
