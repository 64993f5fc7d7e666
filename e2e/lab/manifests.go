package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/discovery/cached/memory"
	"k8s.io/client-go/dynamic"
	clientset "k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/restmapper"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A manifestClient applies and deletes Kubernetes objects, like kubectl.
type manifestClient struct {
	client dynamic.Interface
	mapper *restmapper.DeferredDiscoveryRESTMapper
}

func newManifestClient(config *rest.Config) (*manifestClient, error) {
	client, err := dynamic.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	plain, err := clientset.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	return &manifestClient{
		client, restmapper.NewDeferredDiscoveryRESTMapper(memory.NewMemCacheClient(plain.Discovery())),
	}, nil
}

// parseManifests decodes a YAML stream into objects and skips empty documents.
func parseManifests(text []byte) ([]*unstructured.Unstructured, error) {
	var objects []*unstructured.Unstructured
	decoder := utilyaml.NewYAMLOrJSONDecoder(bytes.NewReader(text), 4096)
	for {
		o := &unstructured.Unstructured{}
		err := decoder.Decode(&o.Object)
		if errors.Is(err, io.EOF) {
			return objects, nil
		}
		if err != nil {
			return nil, err
		}
		if len(o.Object) > 0 {
			objects = append(objects, o)
		}
	}
}

// resourceClientFor returns the API client for the kind of o. It retries,
// because the API server takes a moment to serve a newly defined kind.
func (m *manifestClient) resourceClientFor(
	ctx context.Context, o *unstructured.Unstructured,
) (dynamic.ResourceInterface, error) {
	kind := o.GroupVersionKind()
	var mapping *meta.RESTMapping
	if err := testutil.Poll(ctx, 15*time.Second, func() (err error) {
		if mapping, err = m.mapper.RESTMapping(kind.GroupKind(), kind.Version); meta.IsNoMatchError(err) {
			m.mapper.Reset()
		}
		return err
	}); err != nil {
		return nil, err
	}
	if mapping.Scope.Name() == meta.RESTScopeNameRoot {
		return m.client.Resource(mapping.Resource), nil
	}
	namespace := o.GetNamespace()
	if namespace == "" {
		namespace = "default"
	}
	return m.client.Resource(mapping.Resource).Namespace(namespace), nil
}

// apply applies objects with server-side apply.
func (m *manifestClient) apply(ctx context.Context, objects ...*unstructured.Unstructured) error {
	for _, o := range objects {
		resource, err := m.resourceClientFor(ctx, o)
		if err == nil {
			err = testutil.Poll(ctx, 10*time.Second, func() error {
				_, err := resource.Apply(ctx, o.GetName(), o, metav1.ApplyOptions{FieldManager: "lab", Force: true})
				return err
			})
		}
		if err != nil {
			return fmt.Errorf("applying %s %s: %w", o.GetKind(), o.GetName(), err)
		}
	}
	return nil
}

// delete deletes objects and waits until they no longer exist.
func (m *manifestClient) delete(ctx context.Context, objects ...*unstructured.Unstructured) error {
	for _, o := range objects {
		resource, err := m.resourceClientFor(ctx, o)
		if err == nil {
			err = resource.Delete(ctx, o.GetName(), metav1.DeleteOptions{})
		}
		if err != nil && !apierrors.IsNotFound(err) {
			return fmt.Errorf("deleting %s %s: %w", o.GetKind(), o.GetName(), err)
		}
		if err := testutil.Poll(ctx, time.Minute, func() error {
			if _, err := resource.Get(ctx, o.GetName(), metav1.GetOptions{}); !apierrors.IsNotFound(err) {
				return fmt.Errorf("%s %s was not deleted: %w", o.GetKind(), o.GetName(), err)
			}
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// readCRDs reads the CRDs that build.sh stored in the tools directory.
func readCRDs(tools string) ([]*unstructured.Unstructured, error) {
	files, err := filepath.Glob(filepath.Join(tools, "crds", "*.yaml"))
	if err != nil {
		return nil, err
	}
	slices.Sort(files)
	var all []*unstructured.Unstructured
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		objects, err := parseManifests(text)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		for _, o := range objects {
			// The files also contain an admission policy that guards CRD
			// upgrades. Skip it.
			if o.GetKind() == "CustomResourceDefinition" {
				all = append(all, o)
			}
		}
	}
	return all, nil
}
