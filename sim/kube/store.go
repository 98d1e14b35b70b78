package kube

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
)

// table stores the objects of one kind by key.
type table struct {
	info    *kindInfo
	objects map[string]object
	// deleted holds the most recent deletions, in order, for watches that start at an earlier resource version.
	deleted []deletion
	// compactedVersion is the resource version of the newest deletion that was dropped from deleted.
	compactedVersion uint64
}

// maxDeletions is the number of deletions per kind that remain after the history of deletions is trimmed. A watch
// cannot start at a resource version that is older than the remaining history.
const maxDeletions = 4096

type deletion struct {
	version uint64
	object  object
}

func (c *Cluster) table(kind Kind) (*table, error) {
	if t := c.tables[kind]; t != nil {
		return t, nil
	}
	_, err := KindNamed(string(kind))
	if err == nil {
		err = fmt.Errorf("%q is written as in a manifest", kind)
	}
	return nil, err
}

// keys returns the keys sorted by namespace and name.
func (t *table) keys() []string { return slices.SortedFunc(maps.Keys(t.objects), compareKeys) }

// compareKeys orders keys by namespace, then by name. A plain string comparison would put a-b/c before a/b.
func compareKeys(a, b string) int {
	ans, an := splitKey(a)
	bns, bn := splitKey(b)
	if c := strings.Compare(ans, bns); c != 0 {
		return c
	}
	return strings.Compare(an, bn)
}

// keyOf returns the key of an object in its table: namespace/name, or just name for cluster-scoped kinds.
func keyOf(info *kindInfo, namespace, name string) string {
	if !info.Namespaced {
		return name
	}
	return namespace + "/" + name
}

func splitKey(key string) (namespace, name string) {
	if ns, name, ok := strings.Cut(key, "/"); ok {
		return ns, name
	}
	return "", key
}

// key returns the key under which the table stores object o.
func (t *table) key(o object) string { return keyOf(t.info, o.GetNamespace(), o.GetName()) }

// get returns the stored object with the given kind and key. ok is false if there is none, or if it is not a T.
func get[T object](c *Cluster, kind Kind, key string) (o T, ok bool) {
	v, found := c.tables[kind].objects[key]
	if !found {
		return o, false
	}
	o, ok = v.(T)
	return o, ok
}

// add stores a new object that is already defaulted and validated, and sets its UID, creation time, generation and
// resource version. The caller must not modify o afterwards.
func (c *Cluster) add(t *table, o object) {
	c.version++
	c.lastUID++
	o.SetUID(types.UID(fmt.Sprintf("00000000-0000-4000-8000-%012x", c.lastUID)))
	o.SetCreationTimestamp(metav1.NewTime(c.cfg.Now().Truncate(time.Second)))
	o.SetResourceVersion(strconv.FormatUint(c.version, 10))
	o.SetGeneration(0)
	if spec(o) != nil {
		o.SetGeneration(1)
	}
	o.SetSelfLink("")
	o.SetManagedFields(nil)
	clearType(t, o)
	key := t.key(o)
	t.objects[key] = o
	c.notify(t, Added, key, nil, o)
}

// clearType removes kind and apiVersion from object o, as client-go does. Objects of kinds that have no effect in the
// simulation keep both fields, because they may be stored in different API versions.
func clearType(t *table, o object) {
	if t.info.hasEffect {
		o.GetObjectKind().SetGroupVersionKind(schema.GroupVersionKind{})
	}
}

// replace stores object o as the new version of object old, and returns the stored object. It keeps the server-managed
// metadata, and increments the generation if the spec has changed. If the two versions are equal, it writes nothing and
// returns old. The caller must not modify o afterwards.
func (c *Cluster) replace(t *table, old, o object) object {
	o.SetNamespace(old.GetNamespace())
	o.SetUID(old.GetUID())
	o.SetCreationTimestamp(old.GetCreationTimestamp())
	o.SetGeneration(old.GetGeneration())
	o.SetResourceVersion(old.GetResourceVersion())
	o.SetSelfLink("")
	o.SetManagedFields(nil)
	clearType(t, o)
	s := spec(o)
	switch {
	case s != nil && !apiequality.Semantic.DeepEqual(spec(old), s):
		o.SetGeneration(old.GetGeneration() + 1)
	case apiequality.Semantic.DeepEqual(old, o):
		return old
	}
	return c.store(t, old, o)
}

// store writes object o in place of object old with a new resource version, and returns o. Unlike replace, it assumes
// that the two versions differ, and that o already has the right metadata.
func (c *Cluster) store(t *table, old, o object) object {
	c.version++
	o.SetResourceVersion(strconv.FormatUint(c.version, 10))
	key := t.key(o)
	t.objects[key] = o
	c.notify(t, Modified, key, old, o)
	return o
}

// remove deletes object o immediately, without a grace period. The garbage collector deletes the object's dependents
// later; see indexOwners.
func (c *Cluster) remove(t *table, o object) {
	c.version++
	last := o.DeepCopyObject().(object)
	last.SetResourceVersion(strconv.FormatUint(c.version, 10))
	key := t.key(o)
	delete(t.objects, key)
	t.deleted = append(t.deleted, deletion{c.version, last})
	if len(t.deleted) > 2*maxDeletions {
		n := len(t.deleted) - maxDeletions
		t.compactedVersion = t.deleted[n-1].version
		t.deleted = slices.Clone(t.deleted[n:])
	}
	if c.following == nil {
		c.release(o)
	}
	c.notify(t, Deleted, key, o, last)
}

// release frees the resources of a deleted object, such as the cluster IPs and node ports of a Service.
func (c *Cluster) release(o object) {
	switch t := kindName(o); t {
	case KindService:
		c.releaseService(o)
	case KindServiceCIDR:
		c.releaseServiceCIDR(o.(*networkingv1.ServiceCIDR))
	case KindEgress:
		delete(c.explicitEgressIP, o.GetName())
	}
}

func kindName(o object) Kind {
	if info, err := kindOf(o); err == nil {
		return info.kind
	}
	return ""
}

// notify passes a write of object o on to the indexes, the observers and the watch streams. The parameter old is the
// previous version of o, or nil for a new object.
func (c *Cluster) notify(t *table, typ EventType, key string, old, o object) {
	c.updateIndexes(t.info.kind, typ, key, old, o)
	e := Event{Type: typ, Kind: t.info.kind, Key: key, Object: o}
	for _, f := range c.observers {
		f(e)
	}
	for _, s := range c.watchers[t.info.kind] {
		s.push(e)
	}
}

// errModified is the error for an update conflict. Its text is the same as in a real API server.
var errModified = errors.New("the object has been modified; please apply your changes to the latest version and try " +
	"again")

// storedForUpdate returns the stored object that a client wants to replace with o, and its table. It returns NotFound
// if there is no such object, and Conflict if o specifies a UID or resource version that differs from the stored one.
func (c *Cluster) storedForUpdate(o runtime.Object) (*table, object, error) {
	info, err := kindOf(o)
	if err != nil {
		return nil, nil, err
	}
	typed, ok := o.(object)
	if !ok {
		return nil, nil, fmt.Errorf("objects of type %T have no metadata", o)
	}
	t := c.tables[info.kind]
	old, ok := t.objects[t.key(typed)]
	if !ok {
		return nil, nil, info.notFound(typed.GetName())
	}
	if uid := typed.GetUID(); uid != "" && uid != old.GetUID() {
		return nil, nil, apierrors.NewConflict(info.resource(), typed.GetName(),
			fmt.Errorf("precondition failed: UID in precondition: %s, UID in object meta: %s", uid, old.GetUID()))
	}
	if v := typed.GetResourceVersion(); v != "" && v != old.GetResourceVersion() {
		return nil, nil, apierrors.NewConflict(info.resource(), typed.GetName(), errModified)
	}
	return t, old, nil
}

// Create stores a copy of o with the defaults filled in, and returns the copy. It returns an *InvalidError if o is
// invalid, and a plain error if the kind of o is unknown. It can also return these StatusErrors: AlreadyExists,
// NotFound if the Namespace does not exist, and Forbidden if the Namespace is terminating.
func (c *Cluster) Create(o runtime.Object) (runtime.Object, error) {
	defer c.finishWrite()
	info, err := kindOf(o)
	if err != nil {
		return nil, err
	}
	return c.create(info, o.DeepCopyObject().(object))
}

// create defaults, validates and stores a new object without copying it. The caller must not modify o afterwards.
func (c *Cluster) create(info *kindInfo, o object) (object, error) {
	t := c.tables[info.kind]
	if info.Namespaced && o.GetNamespace() == "" {
		o.SetNamespace("default")
	}
	if p := validateMeta(info, o); len(p) > 0 {
		return nil, &InvalidError{Object: describe(info, o), Problems: p}
	}
	if _, exists := t.objects[t.key(o)]; exists {
		return nil, apierrors.NewAlreadyExists(info.resource(), o.GetName())
	}
	if info.Namespaced {
		if _, ok := c.tables[KindNamespace].objects[o.GetNamespace()]; !ok {
			return nil, c.tables[KindNamespace].info.notFound(o.GetNamespace())
		}
		if c.isNamespaceTerminating(o.GetNamespace()) {
			return nil, apierrors.NewForbidden(info.resource(), o.GetName(), fmt.Errorf(
				"unable to create new content in namespace %s because it is being terminated", o.GetNamespace()))
		}
	}
	if p := c.admit(info, nil, o); len(p) > 0 {
		return nil, &InvalidError{Object: describe(info, o), Problems: p}
	}
	c.add(t, o)
	return o, nil
}

// Update replaces the metadata and spec of a stored object with those of o. If the kind has a status subresource (see
// Kind.HasStatus), the status of o is ignored. It returns a Conflict error if o specifies a resource version other than
// the stored one.
func (c *Cluster) Update(o runtime.Object) (runtime.Object, error) {
	defer c.finishWrite()
	t, old, err := c.storedForUpdate(o)
	if err != nil {
		return nil, err
	}
	n := o.DeepCopyObject().(object)
	copyStatus(n, old)
	return c.update(t, old, n)
}

// update defaults and validates object o, and stores it in place of object old, including the status. A Cluster that
// mirrors a real cluster skips the defaulting and validation. The caller must not modify o afterwards.
func (c *Cluster) update(t *table, old, o object) (object, error) {
	if c.following != nil {
		return c.replace(t, old, o), nil
	}
	if p := validateMeta(t.info, o); len(p) > 0 {
		return nil, &InvalidError{Object: describe(t.info, o), Problems: p}
	}
	if p := c.admit(t.info, old, o); len(p) > 0 {
		return nil, &InvalidError{Object: describe(t.info, o), Problems: p}
	}
	return c.replace(t, old, o), nil
}

// UpdateStatus replaces the status of a stored object with the status of o. For a Node, it also replaces the
// annotations. It returns a Conflict error if o specifies a resource version other than the stored one.
func (c *Cluster) UpdateStatus(o runtime.Object) (runtime.Object, error) {
	defer c.finishWrite()
	t, old, err := c.storedForUpdate(o)
	if err != nil {
		return nil, err
	}
	n := old.DeepCopyObject().(object)
	if !copyStatus(n, o.(object)) {
		return nil, apierrors.NewNotFound(t.info.resource(), o.(object).GetName()+"/status")
	}
	if _, isNode := n.(*corev1.Node); isNode { // a real API server also accepts a Node's annotations here
		n.SetAnnotations(maps.Clone(o.(object).GetAnnotations()))
	}
	if p := validateStatus(n); len(p) > 0 {
		return nil, &InvalidError{Object: describe(t.info, n), Problems: p}
	}
	return c.replace(t, old, n), nil
}

// Delete deletes an object and the objects that it owns. A running Pod may first terminate gracefully; see Lingers.
// However, deleting a Namespace immediately deletes all objects in the Namespace, including Pods.
//
// Delete returns a NotFound StatusError if the object does not exist, and a Forbidden StatusError for the Namespaces
// default, kube-system and kube-public.
func (c *Cluster) Delete(kind Kind, namespace, name string) error {
	defer c.finishWrite()
	t, err := c.table(kind)
	if err != nil {
		return err
	}
	o, ok := t.objects[keyOf(t.info, namespace, name)]
	if !ok {
		return t.info.notFound(name)
	}
	return c.delete(t, o)
}

// protectedNamespaces are the Namespaces that Kubernetes does not allow to be deleted.
var protectedNamespaces = []string{"default", "kube-system", "kube-public"}

// delete deletes object o at a user's request; see Delete. If o is a Namespace, all objects in the Namespace are
// removed first. For a Namespace in protectedNamespaces, delete changes nothing and returns an error.
func (c *Cluster) delete(t *table, o object) error {
	if t.info.kind == KindNamespace {
		if slices.Contains(protectedNamespaces, o.GetName()) {
			return errProtectedNamespace(o.GetName())
		}
		for _, info := range kinds {
			if info.Namespaced {
				c.removeAllInNamespace(c.tables[info.kind], o.GetName())
			}
		}
	}
	c.removeGracefully(t, o)
	return nil
}

// removeAllInNamespace immediately deletes all objects of table t that are in the given namespace.
func (c *Cluster) removeAllInNamespace(t *table, namespace string) {
	for _, key := range t.keys() {
		if o := t.objects[key]; o.GetNamespace() == namespace {
			c.remove(t, o)
		}
	}
}

// mutate calls f on a copy of the stored object with the given kind and key, and stores the result. It skips
// validation, because it is only used for the cluster's own writes.
func mutate[T object](c *Cluster, kind Kind, key string, f func(T)) error {
	old, ok := get[T](c, kind, key)
	if !ok {
		_, name := splitKey(key)
		return c.tables[kind].info.notFound(name)
	}
	n := old.DeepCopyObject().(T)
	f(n)
	c.replace(c.tables[kind], old, n)
	return nil
}

// describe returns "Kind namespace/name", which identifies o in error messages.
func describe(info *kindInfo, o object) string {
	return string(info.kind) + " " + keyOf(info, o.GetNamespace(), o.GetName())
}
