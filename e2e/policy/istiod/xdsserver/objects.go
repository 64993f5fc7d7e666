package xdsserver

import (
	"fmt"
	"strings"
	"time"

	"istio.io/istio/pilot/pkg/config/kube/crd"
	"istio.io/istio/pkg/config"
	"istio.io/istio/pkg/config/schema/collections"
	"istio.io/istio/pkg/config/schema/gvk"
	kubelib "istio.io/istio/pkg/kube"
	"k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	k8stesting "k8s.io/client-go/testing"
	"sigs.k8s.io/yaml"
)

func isIstio(o *unstructured.Unstructured) bool {
	return strings.HasSuffix(o.GroupVersionKind().Group, ".istio.io")
}

func isGatewayAPI(o *unstructured.Unstructured) bool {
	return strings.HasPrefix(o.GroupVersionKind().Group, "gateway.")
}

// encode returns o as YAML in the API version that this release watches, as an
// API server would serve it.
func encode(o *unstructured.Unstructured) (string, error) {
	if isIstio(o) || isGatewayAPI(o) {
		version := ""
		for _, s := range collections.All.All() {
			if s.Group() == o.GroupVersionKind().Group && s.Kind() == o.GetKind() {
				version = s.APIVersion()
			}
		}
		if version == "" {
			return "", fmt.Errorf("this Istio release has no kind %s", o.GetKind())
		}
		o = o.DeepCopy()
		o.SetAPIVersion(version)
	}
	text, err := yaml.Marshal(o.Object)
	return string(text), err
}

// update creates or replaces o if present is true, and deletes it otherwise.
func (s *Server) update(o *unstructured.Unstructured, present bool) error {
	if err := s.updateCluster(o, present); err != nil {
		return err
	}
	if isIstio(o) {
		return s.updateStore(o, present)
	}
	return nil
}

// updateCluster changes the fake cluster, which notifies its watchers.
func (s *Server) updateCluster(o *unstructured.Unstructured, present bool) error {
	text, err := encode(o)
	if err != nil {
		return err
	}
	object, kind, err := kubelib.IstioCodec.UniversalDeserializer().Decode([]byte(text), nil, nil)
	if err != nil {
		return err
	}
	c := s.Fake.KubeClient()
	var client any = c.Kube()
	switch {
	case isIstio(o):
		client = c.Istio()
	case isGatewayAPI(o):
		client = c.GatewayAPI()
	}
	tracker := client.(interface {
		Tracker() k8stesting.ObjectTracker
	}).Tracker()
	resource, known := gvk.ToGVR(config.FromKubernetesGVK(*kind))
	if !known {
		resource, _ = meta.UnsafeGuessKindToResource(*kind)
	}
	if resource.Group == "core" {
		resource.Group = ""
	}
	if !present {
		return tracker.Delete(resource, o.GetNamespace(), o.GetName())
	}
	err = tracker.Update(resource, object, o.GetNamespace())
	if errors.IsNotFound(err) {
		err = tracker.Create(resource, object, o.GetNamespace())
	}
	return err
}

// updateStore changes istiod's configuration store.
func (s *Server) updateStore(o *unstructured.Unstructured, present bool) error {
	text, err := encode(o)
	if err != nil {
		return err
	}
	configs, _, err := crd.ParseInputs(text)
	if err != nil || len(configs) != 1 {
		return fmt.Errorf("parsing %s %s: got %d objects and error %w", o.GetKind(), o.GetName(), len(configs), err)
	}
	c, store := configs[0], s.Fake.Store()
	old := store.Get(c.GroupVersionKind, c.Name, c.Namespace)
	switch {
	case !present:
		return store.Delete(c.GroupVersionKind, c.Name, c.Namespace, nil)
	case old != nil:
		c.ResourceVersion = old.ResourceVersion
		c.CreationTimestamp = old.CreationTimestamp
		_, err = store.Update(c)
	default:
		c.CreationTimestamp = time.Now()
		_, err = store.Create(c)
	}
	return err
}
