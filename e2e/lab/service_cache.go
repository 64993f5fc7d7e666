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

// A serviceCache holds the Services and EndpointSlices that the lab's
// kube-proxy and DNS server use.
type serviceCache struct {
	services       corelisters.ServiceLister
	endpointSlices discoverylisters.EndpointSliceLister
}

// watchServices returns a cache that stays in sync with the API server until
// ctx is done. It returns once the cache has been populated.
func watchServices(ctx context.Context, client clientset.Interface) (*serviceCache, error) {
	// Package informers could do this too, but it takes over a minute to
	// compile.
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
		return nil, errors.New("the Service and EndpointSlice caches did not sync with the API server")
	}
	return &serviceCache{
		corelisters.NewServiceLister(serviceInformer.GetIndexer()),
		discoverylisters.NewEndpointSliceLister(sliceInformer.GetIndexer()),
	}, nil
}

// pickEndpointForServiceAddr maps a service address to a random ready endpoint,
// like kube-proxy. It returns any other address unchanged.
func (s *serviceCache) pickEndpointForServiceAddr(to netip.AddrPort) (netip.AddrPort, error) {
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
				return endpoints[rand.IntN(len(endpoints))], nil
			}
		}
		return to, fmt.Errorf("service %s/%s has no endpoint for port %d", service.Namespace, service.Name, to.Port())
	}
	return to, nil
}

// endpoints returns the ready endpoints for the named port of service. An empty
// name selects the service's only port.
func (s *serviceCache) endpoints(service *corev1.Service, port string) (ready []netip.AddrPort) {
	slices, _ := s.endpointSlices.EndpointSlices(service.Namespace).List(labels.SelectorFromSet(labels.Set{
		serviceNameLabel: service.Name,
	})) // an in-memory list cannot fail
	for _, slice := range slices {
		for _, p := range slice.Ports {
			if p.Name == nil || *p.Name != port || p.Port == nil {
				continue
			}
			for _, e := range slice.Endpoints {
				if ip, err := netip.ParseAddr(cmp.Or(e.Addresses...)); err == nil && isEndpointReady(e) {
					// A port fits in uint16.
					ready = append(ready, netip.AddrPortFrom(ip, uint16(*p.Port)))
				}
			}
		}
	}
	return ready
}

func isEndpointReady(e discoveryv1.Endpoint) bool {
	return e.Conditions.Ready == nil || *e.Conditions.Ready
}

// lookupHost resolves SERVICE.NAMESPACE.svc.cluster.local like the cluster's
// DNS. It returns the cluster IP, or the endpoint IPs of a headless service,
// and reports whether the service exists.
func (s *serviceCache) lookupHost(host string) (addresses []netip.Addr, ok bool) {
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

var errNoSuchHost = errors.New("no such host")

// pickHostAddress returns one randomly chosen address of host.
func (s *serviceCache) pickHostAddress(host string) (netip.Addr, error) {
	addresses, _ := s.lookupHost(host)
	if len(addresses) == 0 {
		return netip.Addr{}, fmt.Errorf("%s: %w", host, errNoSuchHost)
	}
	return addresses[rand.IntN(len(addresses))], nil
}
