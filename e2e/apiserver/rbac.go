package apiserver

import (
	"bytes"
	"fmt"
	"slices"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/yaml"
)

// Grant is an RBAC permission of a ServiceAccount: one verb on one resource. An empty Namespace means all namespaces.
type Grant struct {
	Access
	// Name restricts the grant to the object with this name. If it is empty, the grant covers all objects.
	Name string
}

// Roles maps each ServiceAccount, as namespace/name, to its RBAC permissions.
type Roles map[string][]Grant

// ReadRoles returns the permissions that the (Cluster)Roles and (Cluster)RoleBindings in the YAML manifests grant. It
// returns an error if a bound rule has the wildcard *, or if a subject is not a ServiceAccount.
func ReadRoles(manifests ...[]byte) (Roles, error) {
	roles := map[string][]rbacv1.PolicyRule{} // by namespace/name; the namespace of a ClusterRole is empty
	type binding struct {
		namespace string // where the binding applies; empty means all namespaces
		role      string
		subjects  []rbacv1.Subject
	}
	var bindings []binding
	for _, m := range manifests {
		for _, doc := range bytes.Split(m, []byte("\n---\n")) {
			data, err := yaml.ToJSON(doc)
			if err != nil {
				return nil, fmt.Errorf("roles: %w", err)
			}
			o, _, err := decoder.Decode(data, nil, nil)
			if runtime.IsNotRegisteredError(err) {
				continue // a kind that the scheme lacks, such as CustomResourceDefinition
			}
			if err != nil {
				return nil, fmt.Errorf("roles: %w", err)
			}
			switch o := o.(type) {
			case *rbacv1.ClusterRole:
				roles["/"+o.Name] = o.Rules
			case *rbacv1.Role:
				roles[o.Namespace+"/"+o.Name] = o.Rules
			case *rbacv1.ClusterRoleBinding:
				bindings = append(bindings, binding{"", "/" + o.RoleRef.Name, o.Subjects})
			case *rbacv1.RoleBinding:
				role := o.Namespace + "/" + o.RoleRef.Name
				if o.RoleRef.Kind == "ClusterRole" {
					role = "/" + o.RoleRef.Name
				}
				bindings = append(bindings, binding{o.Namespace, role, o.Subjects})
			}
		}
	}
	out := Roles{}
	for _, b := range bindings {
		rules, ok := roles[b.role]
		if !ok {
			return nil, fmt.Errorf("roles: a binding names the role %s, which is not there", b.role)
		}
		grants, err := grantsOf(rules, b.namespace)
		if err != nil {
			return nil, fmt.Errorf("role %s: %w", b.role, err)
		}
		for _, s := range b.subjects {
			if s.Kind != rbacv1.ServiceAccountKind {
				return nil, fmt.Errorf("roles: found subject %s %s, allowed: a ServiceAccount", s.Kind, s.Name)
			}
			account := s.Namespace + "/" + s.Name
			out[account] = append(out[account], grants...)
		}
	}
	return out, nil
}

func grantsOf(rules []rbacv1.PolicyRule, namespace string) ([]Grant, error) {
	var out []Grant
	for _, r := range rules {
		names := r.ResourceNames
		if len(names) == 0 {
			names = []string{""}
		}
		for _, group := range r.APIGroups {
			for _, resource := range r.Resources {
				for _, verb := range r.Verbs {
					if group == rbacv1.APIGroupAll || resource == rbacv1.ResourceAll || verb == rbacv1.VerbAll {
						return nil, fmt.Errorf("found *, allowed: what is needed")
					}
					for _, name := range names {
						out = append(out,
							Grant{Access{Verb: verb, Group: group, Resource: resource, Namespace: namespace}, name})
					}
				}
			}
		}
	}
	return out, nil
}

// Gives reports whether the grant permits an API request. The parameter access holds the request's verb, resource and
// namespace. objectName is the name of the requested object.
func (g Grant) Gives(access Access, objectName string) bool {
	sameAction := g.Verb == access.Verb && g.Group == access.Group && g.Resource == access.Resource
	coversNamespace := g.Namespace == "" || g.Namespace == access.Namespace
	coversName := g.Name == "" || g.Name == objectName
	return sameAction && coversNamespace && coversName
}

// Restrict turns on RBAC for the named client. The client then acts as the ServiceAccount account (namespace/name),
// with the permissions that the map roles lists for it. Resource requests without a permission get 403 Forbidden.
// Restrict returns an error if the map has no entry for the account.
func (s *Server) Restrict(client, account string, roles Roles) error {
	grants, ok := roles[account]
	if !ok {
		return fmt.Errorf("restrict %s: RBAC gives nothing to the ServiceAccount %s", client, account)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	c.account = account
	c.grants = grants
	return nil
}

// authorize returns a Forbidden error if the client's RBAC permissions do not cover the request. Unless Server.Restrict
// was called for the client, every request is permitted. The caller must hold Server.mu.
func (r *request) authorize() error {
	c, a := r.client, r.access()
	if c.account == "" || slices.ContainsFunc(c.grants, func(g Grant) bool { return g.Gives(a, r.name) }) {
		return nil
	}
	return apierrors.NewForbidden(schema.GroupResource{Group: a.Group, Resource: a.Resource}, r.name,
		fmt.Errorf("ServiceAccount %s cannot %s", c.account, a))
}
