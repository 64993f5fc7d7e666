package replicas

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// FetchRecent returns the recent requests that match query from the admin port
// whose URL is base.
func FetchRecent(ctx context.Context, base string, query url.Values) (*admin.RecentResponse, error) {
	body, err := Fetch(ctx, base+"/recent?"+query.Encode())
	if IsNotFound(err) {
		return nil, errors.New("the proxy does not keep recent requests; it is Envoy or another program")
	} else if err != nil {
		return nil, err
	}
	response := &admin.RecentResponse{}
	if json.Unmarshal(body, response) != nil || response.Requests == nil {
		return nil, fmt.Errorf("%s is not the admin port of a waypoint", base)
	}
	return response, nil
}

// Recent merges the recent requests of all replicas that match query, newest
// first. If last is positive, it returns at most that many in each list. It fails
// only if no replica responds.
func (tr *Tracker) Recent(ctx context.Context, query url.Values, last int) (*admin.RecentResponse, error) {
	var mu sync.Mutex
	merged := &admin.RecentResponse{Requests: []*admin.TapStreamMessage{}}
	results := tr.forEachReplica(func(r *replica, tunnel *kubectl.PortForward) error {
		one, err := FetchRecent(ctx, "http://"+tunnel.Address, query)
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		merged.Omitted += one.Omitted
		merged.DryRunOmitted += one.DryRunOmitted
		for _, request := range slices.Concat(one.Requests, one.DryRun) {
			request.Pod = r.podName
		}
		merged.Requests = append(merged.Requests, one.Requests...)
		merged.DryRun = append(merged.DryRun, one.DryRun...)
		return nil
	})
	tr.mu.Lock()
	merged.Replicas = tr.summarize(results)
	tr.mu.Unlock()
	if merged.Replicas.IncludedPodCount == 0 {
		return nil, errors.New("cannot read the recent requests of any replica: " + merged.Replicas.String())
	}
	merged.Requests = Newest(merged.Requests, last)
	merged.DryRun = Newest(merged.DryRun, last)
	return merged, nil
}

// Newest sorts requests in place, newest first. If last is positive, it returns at most
// that many.
func Newest(requests []*admin.TapStreamMessage, last int) []*admin.TapStreamMessage {
	slices.SortStableFunc(requests, func(a, b *admin.TapStreamMessage) int { return b.End().Compare(a.End()) })
	if last > 0 {
		return requests[:min(len(requests), last)]
	}
	return requests
}
