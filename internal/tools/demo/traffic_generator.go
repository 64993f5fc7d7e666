package demo

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"sync"
	"time"

	meshrules "github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

const (
	// trafficInterval gives 20 requests per second, which is enough for smooth
	// charts and keeps the list of live requests readable.
	trafficInterval = 50 * time.Millisecond
	// trafficTimeout bounds the requests in flight if a Service hangs.
	trafficTimeout = 5 * time.Second
)

// A generatedRequest is a kind of request that --traffic sends.
type generatedRequest struct {
	client, service, method, path string
	weight                        int
}

// listRequestsToGenerate returns the calls that --traffic generates: those
// between the Services of the built-in example shop, and a GET to each HTTP
// Service in the user's manifests.
func listRequestsToGenerate(m *manifests.Mesh) []generatedRequest {
	var plan []generatedRequest
	if m.Service("shop", "storefront") != nil {
		plan = []generatedRequest{
			{"ingress/gateway", "storefront.shop", "GET", "/", 12},
			{"shop/storefront", "catalog.shop", "GET", "/products", 14},
			{"shop/storefront", "cart.shop", "GET", "/cart", 6},
			{"shop/storefront", "cart.shop", "POST", "/cart/items", 3},
			{"shop/storefront", "checkout.shop", "POST", "/orders", 4},
			{"shop/checkout", "cart.shop", "GET", "/cart", 3},
			{"shop/checkout", "payments.shop", "POST", "/charges", 5},
			{"analytics/reports", "catalog.shop", "GET", "/products", 2},
			{"analytics/reports", "cart.shop", "GET", "/cart/export", 2}, // denied
		}
	}
	for _, s := range m.Services {
		if !s.BuiltIn && len(s.Ports) > 0 && s.Ports[0].Protocol != meshrules.TCP {
			plan = append(plan, generatedRequest{"", s.Name + "." + s.Namespace, "GET", "/hello", 5})
		}
	}
	return plan
}

// startTraffic generates requests until ctx is done or stop is called. The
// requests are not printed.
func (d *runningDemo) startTraffic(ctx context.Context) (stop func()) {
	fmt.Fprintf(d.opts.Out, "sending %d generated requests per second; open the UI to see them\n",
		time.Second/trafficInterval)
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		ticker := time.NewTicker(trafficInterval)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
				mesh := d.mesh.Load()
				if call, ok := pickWeightedRequest(listRequestsToGenerate(mesh)); ok {
					wg.Go(func() { d.sendGeneratedRequest(ctx, mesh, call) })
				}
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// pickWeightedRequest picks one of the given requests at random, in proportion
// to their weights. It returns false if the list is empty.
func pickWeightedRequest(plan []generatedRequest) (picked generatedRequest, ok bool) {
	total := 0
	for _, call := range plan {
		total += call.weight
		if rand.IntN(total) < call.weight {
			picked = call
		}
	}
	return picked, total > 0
}

// sendGeneratedRequest sends one request and discards the result, which the
// waypoint's telemetry shows.
func (d *runningDemo) sendGeneratedRequest(ctx context.Context, mesh *manifests.Mesh, call generatedRequest) {
	client, err := findClientPod(mesh, call.client)
	if err != nil {
		return
	}
	service, port, err := findDestination(mesh, call.service)
	if err != nil {
		return // the user's manifests removed the Service from the waypoint
	}
	ctx, cancel := context.WithTimeout(ctx, trafficTimeout)
	defer cancel()
	url := "http://" + netip.AddrPortFrom(service.VIP, port).String() + call.path
	request, err := http.NewRequestWithContext(ctx, call.method, url, http.NoBody)
	if err != nil {
		return
	}
	request.Host = service.Name
	if response, err := d.requestFrontend.transportFor(client, false).RoundTrip(request); err == nil {
		_, _ = io.Copy(io.Discard, response.Body)
		_ = response.Body.Close()
	}
}
