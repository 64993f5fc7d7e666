package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	clientset "k8s.io/client-go/kubernetes"
	corelisters "k8s.io/client-go/listers/core/v1"
	discoverylisters "k8s.io/client-go/listers/discovery/v1"
	"k8s.io/client-go/tools/cache"
)

// services is what kube-proxy and the cluster's DNS know of services.
type serviceCache struct {
	services corelisters.ServiceLister
	slices   discoverylisters.EndpointSliceLister
}

// followServices keeps the services like the API server's, until ctx ends. It returns when they are filled.
func watchServices(ctx context.Context, client clientset.Interface) (*serviceCache, error) {
	// Package informers would do this, too, but takes over a minute to compile.
	follow := func(group cache.Getter, resource string, kind runtime.Object) cache.SharedIndexInformer {
		all := cache.NewListWatchFromClient(group, resource, corev1.NamespaceAll, fields.Everything())
		informer := cache.NewSharedIndexInformer(all, kind, 0,
			cache.Indexers{cache.NamespaceIndex: cache.MetaNamespaceIndexFunc})
		go informer.RunWithContext(ctx)
		return informer
	}
	serviceInformer := follow(client.CoreV1().RESTClient(), "services", &corev1.Service{})
	sliceInformer := follow(client.DiscoveryV1().RESTClient(), "endpointslices", &discoveryv1.EndpointSlice{})
	if !cache.WaitForCacheSync(ctx.Done(), serviceInformer.HasSynced, sliceInformer.HasSynced) {
		return nil, errors.New("the API server does not tell its services and their endpoints")
	}
	return &serviceCache{
		corelisters.NewServiceLister(serviceInformer.GetIndexer()),
		discoverylisters.NewEndpointSliceLister(sliceInformer.GetIndexer()),
	}, nil
}

// behind does what kube-proxy does with an address: one of a service leads to an endpoint, any other to itself.
func (s *serviceCache) translateAddress(to netip.AddrPort) (netip.AddrPort, error) {
	all, err := s.services.List(labels.Everything())
	if err != nil {
		return to, err
	}
	for _, service := range all {
		if service.Spec.ClusterIP != to.Addr().String() {
			continue
		}
		for _, port := range service.Spec.Ports {
			if port.Port != int32(to.Port()) {
				continue
			}
			if endpoints := s.endpoints(service, port.Name); len(endpoints) > 0 {
				return endpoints[rand.IntN(len(endpoints))], nil //nolint:gosec // it shares out connections
			}
		}
		return to, fmt.Errorf("service %s/%s has no endpoint for port %d", service.Namespace, service.Name, to.Port())
	}
	return to, nil
}

// endpoints are those of a service's port that are ready. Without a name, it is the only port.
func (s *serviceCache) endpoints(service *corev1.Service, port string) (ready []netip.AddrPort) {
	slices, _ := s.slices.EndpointSlices(service.Namespace).List(labels.SelectorFromSet(labels.Set{
		serviceLabel: service.Name,
	})) // from memory
	for _, slice := range slices {
		for _, p := range slice.Ports {
			if p.Name == nil || *p.Name != port || p.Port == nil {
				continue
			}
			for _, e := range slice.Endpoints {
				if ip, err := netip.ParseAddr(cmp.Or(e.Addresses...)); err == nil && isEndpointReady(e) {
					ready = append(ready, netip.AddrPortFrom(ip, uint16(*p.Port))) //nolint:gosec // a port
				}
			}
		}
	}
	return ready
}

func isEndpointReady(e discoveryv1.Endpoint) bool {
	return e.Conditions.Ready == nil || *e.Conditions.Ready
}

// lookup is the cluster's DNS: the address of SERVICE.NAMESPACE.svc.cluster.local, for a headless service those of its endpoints, and whether there is
// such a service.
func (s *serviceCache) lookup(host string) (addresses []netip.Addr, ok bool) {
	name, namespace, _ := strings.Cut(strings.TrimSuffix(strings.ToLower(host), ".svc."+trustDomain), ".")
	service, err := s.services.Services(namespace).Get(name)
	if err != nil {
		return nil, false
	}
	if service.Spec.ClusterIP != corev1.ClusterIPNone {
		ip, err := netip.ParseAddr(service.Spec.ClusterIP)
		return []netip.Addr{ip}, err == nil
	}
	for _, port := range service.Spec.Ports[:min(1, len(service.Spec.Ports))] {
		for _, e := range s.endpoints(service, port.Name) {
			addresses = append(addresses, e.Addr())
		}
	}
	return addresses, true
}

var errNoAddress = errors.New("no such host")

// resolve returns an address of a name.
func (s *serviceCache) resolve(host string) (netip.Addr, error) {
	addresses, _ := s.lookup(host)
	if len(addresses) == 0 {
		return netip.Addr{}, fmt.Errorf("%s: %w", host, errNoAddress)
	}
	return addresses[rand.IntN(len(addresses))], nil //nolint:gosec // as above
}
