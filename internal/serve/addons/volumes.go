package addons

import (
	"context"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

const (
	className               = "standard" // as in kind and minikube
	provisioner             = "towtank.io/simulated"
	defaultClassAnnotation  = "storageclass.kubernetes.io/is-default-class"
	provisionedByAnnotation = "pv.kubernetes.io/provisioned-by"
)

var (
	claims  = schema.GroupVersionResource{Version: "v1", Resource: "persistentvolumeclaims"}
	volumes = schema.GroupVersionResource{Version: "v1", Resource: "persistentvolumes"}
	classes = schema.GroupVersionResource{Group: "storage.k8s.io", Version: "v1", Resource: "storageclasses"}
)

func (a *Addons) startVolumes(ctx, lifetime context.Context) error {
	a.startController(lifetime, claims, a.provision, a.reclaim)
	a.startController(lifetime, volumes, func(ctx context.Context, volume object) error {
		return a.removeProtection(ctx, volumes, volume, "kubernetes.io/pv-protection")
	}, nil)
	existing, err := a.client.Resource(classes).List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	for _, class := range existing.Items {
		if class.GetName() == className && nestedString(class.Object, "provisioner") == provisioner {
			a.created = append(a.created, objectRef{classes, className}) // left behind by a simulator that was killed
		}
	}
	for _, class := range existing.Items {
		if class.GetAnnotations()[defaultClassAnnotation] == "true" || class.GetName() == className {
			return nil
		}
	}
	class := newObject(classes, "StorageClass", className, fields{"provisioner": provisioner})
	annotate(class, defaultClassAnnotation, "true")
	a.created = append(a.created, objectRef{classes, className})
	return a.create(ctx, classes, class)
}

// provision creates and binds a simulated PersistentVolume for a pending claim. It acts for the provisioner of any
// StorageClass, because no real provisioner can run on simulated nodes.
func (a *Addons) provision(ctx context.Context, claim object) error {
	if claim.GetDeletionTimestamp() != nil {
		return a.removeProtection(ctx, claims, claim, "kubernetes.io/pvc-protection")
	}
	spec := nestedMap(claim.Object, "spec")
	name := "pvc-" + string(claim.GetUID())
	named := nestedString(spec, "volumeName")
	pending := nestedString(claim.Object, "status", "phase") == "Pending"
	wantsOtherVolume := named != "" && named != name
	if !pending || nestedString(spec, "storageClassName") == "" || wantsOtherVolume {
		return nil
	}
	class, err := a.client.Resource(classes).Get(ctx, nestedString(spec, "storageClassName"), metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		a.options.Warn("PersistentVolumeClaim %s/%s stays Pending: there is no StorageClass %s.", claim.GetNamespace(),
			claim.GetName(), nestedString(spec, "storageClassName"))
		return errRetryLater
	} else if err != nil {
		return err
	}
	// The controller manager sets this annotation when it has found no existing volume for the claim.
	searching := a.options.ControllerManager && nestedString(class.Object, "volumeBindingMode") == "Immediate" &&
		claim.GetAnnotations()["volume.kubernetes.io/storage-provisioner"] == ""
	if searching || nestedString(class.Object, "provisioner") == "kubernetes.io/no-provisioner" {
		return nil
	}
	capacity := fields{"storage": nestedString(spec, "resources", "requests", "storage")}
	volume := newObject(volumes, "PersistentVolume", name, fields{"spec": fields{
		"capacity": capacity, "accessModes": spec["accessModes"], "volumeMode": spec["volumeMode"],
		"storageClassName": class.GetName(), "persistentVolumeReclaimPolicy": class.Object["reclaimPolicy"],
		// The controller manager would try to delete the directory of a hostPath volume on the user's machine.
		"csi": fields{"driver": "simulated.towtank.io", "volumeHandle": name},
		"claimRef": fields{"apiVersion": "v1", "kind": claim.GetKind(), "namespace": claim.GetNamespace(),
			"name": claim.GetName(), "uid": string(claim.GetUID())},
	}})
	annotate(volume, provisionedByAnnotation, provisioner)
	if err := a.create(ctx, volumes, volume); err != nil {
		return err
	}
	return a.bind(ctx, claim, name, capacity)
}

// bind binds the PersistentVolumeClaim claim to the PersistentVolume with the given name. It does not leave the binding
// to kube-controller-manager, which would act only at its next resync. If no controller manager runs, bind also writes
// the claim's status, with the given capacity.
func (a *Addons) bind(ctx context.Context, claim object, name string, capacity fields) error {
	volume, err := a.client.Resource(volumes).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	volume.Object["status"] = fields{"phase": "Bound"}
	if _, err := a.update(ctx, volumes, volume, "status"); err != nil {
		return err
	}
	spec := nestedMap(claim.Object, "spec")
	spec["volumeName"] = name
	if claim, err = a.update(ctx, claims, claim); err != nil || a.options.ControllerManager {
		return err
	}
	claim.Object["status"] = fields{"phase": "Bound", "accessModes": spec["accessModes"], "capacity": capacity}
	_, err = a.update(ctx, claims, claim, "status")
	return err
}

// reclaim deletes the simulated PersistentVolumes of a deleted claim, if their reclaim policy is Delete. The key is the
// claim's "namespace/name".
func (a *Addons) reclaim(ctx context.Context, key string) error {
	list, err := a.client.Resource(volumes).List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	for _, volume := range list.Items {
		owner := nestedMap(volume.Object, "spec", "claimRef")
		if volume.GetAnnotations()[provisionedByAnnotation] != provisioner ||
			nestedString(owner, "namespace")+"/"+nestedString(owner, "name") != key ||
			nestedString(volume.Object, "spec", "persistentVolumeReclaimPolicy") != "Delete" {
			continue
		}
		claim, err := a.client.Resource(claims).Namespace(nestedString(owner, "namespace")).
			Get(ctx, nestedString(owner, "name"), metav1.GetOptions{})
		if apierrors.IsNotFound(err) || (err == nil && string(claim.GetUID()) != nestedString(owner, "uid")) {
			err = a.remove(ctx, objectRef{volumes, volume.GetName()})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// removeProtection removes the given finalizer, such as kubernetes.io/pvc-protection, from an object that is being
// deleted. It does nothing if kube-controller-manager runs, because the controller manager then removes the finalizer.
func (a *Addons) removeProtection(ctx context.Context, resource schema.GroupVersionResource, o object,
	finalizer string,
) error {
	terminating := o.GetDeletionTimestamp() != nil
	if a.options.ControllerManager || !terminating || !slices.Contains(o.GetFinalizers(), finalizer) {
		return nil
	}
	o.SetFinalizers(slices.DeleteFunc(o.GetFinalizers(), func(f string) bool { return f == finalizer }))
	_, err := a.update(ctx, resource, o)
	return err
}
