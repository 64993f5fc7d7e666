package replicas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

const (
	// minRetryDelay and maxRetryDelay bound the backoff for reconnecting to a
	// replica. The first retries are quick because a new pod opens its admin
	// port within moments and receives traffic soon after.
	minRetryDelay, maxRetryDelay = 100 * time.Millisecond, 5 * time.Second
	// drainSampleInterval is how often a terminating pod is sampled. Requests
	// that the pod completes after its last sample are not counted.
	drainSampleInterval = 200 * time.Millisecond
)

// A Tracker tracks the pods of one waypoint as they start and stop, and keeps a
// port forward to the admin port of each. Its methods may be called
// concurrently.
type Tracker struct {
	kubectl            kubectl.Command
	namespace, gateway string
	cancel             context.CancelFunc
	workers            sync.WaitGroup

	mu             sync.Mutex
	replicas       map[string]*replica // by pod UID and restart count
	podListErr     error
	counterTotals  *totalsAcrossReplicas
	replicaChanged chan struct{} // closed and replaced when a replica changes
}

// A replica is one running proxy process of the waypoint. A container restart
// creates a new replica for the same pod.
type replica struct {
	podName  string
	sampleMu sync.Mutex // keeps samples in order

	// The remaining fields are guarded by Tracker.mu.
	stop          context.CancelFunc   // nil until the container runs
	portForward   *kubectl.PortForward // nil while disconnected
	disconnectErr error                // why the replica is disconnected, if known
	terminating   bool
	removed       bool // the pod is gone, or its container has restarted
	// lastTopSnapshot is the baseline for the next sample, or nil if there is
	// none.
	lastTopSnapshot *admin.TopResponse
}

// ConnectAndWatchGatewayPods connects to the pods of a Gateway and tracks them
// until Close is called. If gateway is empty, it selects the namespace's only
// waypoint, or the one named "waypoint". It returns an error if no pod can be
// reached.
func ConnectAndWatchGatewayPods(
	ctx context.Context, k kubectl.Command, namespace, gateway string,
) (*Tracker, error) {
	gateway, pods, err := discoverGateway(ctx, k, namespace, gateway)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	tracker := &Tracker{
		kubectl:        k,
		namespace:      namespace,
		gateway:        gateway,
		cancel:         cancel,
		replicas:       map[string]*replica{},
		counterTotals:  newCounterTotals(),
		replicaChanged: make(chan struct{}),
	}
	tracker.updateReplicas(ctx, pods)
	tracker.workers.Go(func() { tracker.trackPods(ctx, pods) })
	if err := tracker.awaitFirstConnectAttempts(ctx); err != nil {
		tracker.Close()
		return nil, err
	}
	return tracker, nil
}

// ErrNoPods means that a namespace has no pod of the selected waypoint.
var ErrNoPods = errors.New("found no pods")

// discoverGateway returns the name and the pods of the given Gateway in
// namespace. If gateway is empty, it chooses the default among the namespace's
// waypoints; see [ChooseDefaultWaypointName]. It returns an error if the
// Gateway has no pods.
func discoverGateway(ctx context.Context, k kubectl.Command, namespace, gateway string) (string, []Pod, error) {
	pods, err := listPods(ctx, k, namespace, GatewayLabel)
	if err != nil {
		return "", nil, err
	}
	byGateway := map[string][]Pod{}
	var waypoints []string
	for _, p := range pods {
		name := p.Metadata.Labels[GatewayLabel]
		byGateway[name] = append(byGateway[name], p)
		if p.Metadata.Labels["gateway.istio.io/managed"] == "istio.io-mesh-controller" {
			waypoints = append(waypoints, name)
		}
	}
	slices.Sort(waypoints)
	waypoints = slices.Compact(waypoints)
	gateway = cmp.Or(gateway, ChooseDefaultWaypointName(waypoints))
	if len(byGateway[gateway]) == 0 {
		hint := "this namespace has no waypoint with pods; to list all waypoints, run: waypoint status -A"
		if len(waypoints) > 0 {
			hint = "waypoints with pods: " + strings.Join(waypoints, ", ")
		}
		return "", nil, fmt.Errorf("%w of waypoint %s in namespace %s. The argument is a waypoint's Gateway, not an application; %s",
			ErrNoPods, gateway, namespace, hint)
	}
	return gateway, byGateway[gateway], nil
}

// ChooseDefaultWaypointName returns the name of the waypoint to use when the
// user names none. That is the only element of waypoints if there is exactly
// one, and "waypoint" otherwise.
func ChooseDefaultWaypointName(waypoints []string) string {
	if len(waypoints) == 1 {
		return waypoints[0]
	}
	return "waypoint"
}

// awaitFirstConnectAttempts waits until each replica has connected or failed.
func (tr *Tracker) awaitFirstConnectAttempts(ctx context.Context) error {
	for {
		tr.mu.Lock()
		pending := false
		connected := false
		changed := tr.replicaChanged
		var errs []error
		for _, r := range tr.sortedReplicas() {
			pending = pending || (r.portForward == nil && r.disconnectErr == nil)
			connected = connected || r.portForward != nil
			errs = append(errs, fmt.Errorf("pod %s: %w", r.podName, r.disconnectErr))
		}
		if !pending {
			tr.counterTotals.hasBaselineSample = true
		}
		tr.mu.Unlock()
		if !pending && connected {
			return nil
		}
		if !pending {
			if i := slices.IndexFunc(errs, kubectl.IsForbidden); i >= 0 {
				return errors.Unwrap(errs[i]) // the same error for every pod
			}
			return fmt.Errorf("cannot connect to any pod of waypoint %s:\n%w", tr.WaypointName(), errors.Join(errs...))
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}

// WaypointName returns the waypoint's name as GATEWAY.NAMESPACE.
func (tr *Tracker) WaypointName() string { return tr.gateway + "." + tr.namespace }

// Close stops all kubectl processes and waits for them to exit.
func (tr *Tracker) Close() {
	tr.cancel()
	tr.workers.Wait()
}

// updateReplicas makes the set match pods: it connects to new pods and
// disconnects from pods that no longer exist.
func (tr *Tracker) updateReplicas(ctx context.Context, pods []Pod) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	current := map[string]*replica{}
	for i := range pods {
		p := &pods[i]
		id := fmt.Sprint(p.Name(), "/", p.Metadata.UID, "/", p.proxyStatus().Restarts)
		r := cmp.Or(tr.replicas[id], &replica{podName: p.Name(), lastTopSnapshot: &admin.TopResponse{}})
		current[id] = r
		r.terminating = p.Terminating()
		switch {
		case r.stop != nil:
		case p.Running():
			running, stop := context.WithCancel(ctx)
			r.stop = stop
			r.disconnectErr = nil
			tr.workers.Go(func() { tr.keepConnected(running, r) })
		default:
			r.disconnectErr = errors.New(p.NotReadyReason().String())
		}
	}
	for id, r := range tr.replicas {
		if current[id] == nil && r.stop != nil {
			r.removed = true
			r.stop()
		}
	}
	tr.replicas = current
	tr.notifyReplicaChange()
}

// keepConnected connects to a replica, and reconnects with backoff until ctx is
// canceled.
func (tr *Tracker) keepConnected(ctx context.Context, r *replica) {
	for delay := minRetryDelay; ; delay = min(delay*3/2, maxRetryDelay) {
		began := time.Now()
		err := tr.forwardAdminPort(ctx, r)
		tr.mu.Lock()
		// Discard the baseline, or all requests during the outage would be
		// counted in one interval. A pod that is only just starting keeps its
		// zero baseline.
		if r.portForward != nil || !tr.counterTotals.hasBaselineSample || delay == maxRetryDelay {
			r.lastTopSnapshot = nil
		}
		r.portForward = nil
		r.disconnectErr = err
		tr.notifyReplicaChange()
		tr.mu.Unlock()
		if time.Since(began) > maxRetryDelay {
			delay = minRetryDelay
		}
		if !sleep(ctx, delay) {
			return
		}
	}
}

// forwardAdminPort runs kubectl port-forward to the admin port of replica r,
// and returns when the port forward fails.
func (tr *Tracker) forwardAdminPort(ctx context.Context, r *replica) error {
	tunnel, err := tr.kubectl.ForwardPort(ctx, tr.namespace, "pod/"+r.podName, AdminPort)
	if err != nil {
		return err
	}
	defer tunnel.Close()
	// The first sample also makes the proxy start counting requests by route.
	if err := tr.sampleReplica(ctx, r, tunnel); IsNotFound(err) {
		return errors.New("it does not run gowaypoint")
	} else if err != nil {
		return err
	}
	tr.mu.Lock()
	r.portForward = tunnel
	r.disconnectErr = nil
	tr.notifyReplicaChange()
	tr.mu.Unlock()
	for {
		select {
		case <-tunnel.Done():
			return errors.New("the connection was lost")
		case <-time.After(drainSampleInterval):
		}
		tr.mu.Lock()
		terminating := r.terminating
		tr.mu.Unlock()
		if terminating {
			if err := tr.sampleReplica(ctx, r, tunnel); err != nil {
				return err
			}
		}
	}
}

// notifyReplicaChange wakes the goroutines that wait on tr.replicaChanged. The
// caller must hold tr.mu.
func (tr *Tracker) notifyReplicaChange() {
	close(tr.replicaChanged)
	tr.replicaChanged = make(chan struct{})
}

// sortedReplicas returns the replicas sorted by name. The caller must hold
// tr.mu.
func (tr *Tracker) sortedReplicas() []*replica {
	return slices.SortedFunc(maps.Values(tr.replicas), func(a, b *replica) int {
		return cmp.Compare(a.podName, b.podName)
	})
}

// summarize summarizes which of the waypoint's pods responded to an admin
// request that was sent to all of them, and which did not. The map results
// holds each replica's error, which is nil on success. The caller must hold
// tr.mu.
func (tr *Tracker) summarize(results map[*replica]error) *admin.ReplicaSummary {
	c := &admin.ReplicaSummary{}
	for _, r := range tr.sortedReplicas() {
		err, tried := results[r]
		switch {
		case tried && err == nil:
			c.IncludedPodCount++
		case r.terminating:
			// The pod has exited, but the API does not show that yet.
			continue
		default:
			reason := cmp.Or(r.disconnectErr, err, errors.New("connecting"))
			c.MissingPods = append(c.MissingPods,
				admin.ReplicaMissingFromResponse{Pod: r.podName, Reason: reason.Error()})
		}
		c.TotalPodCount++
	}
	if tr.podListErr != nil {
		c.PodListError = "cannot check for new pods: " + tr.podListErr.Error()
	}
	return c
}

// forEachReplica calls f concurrently for every connected replica and returns
// the error of each call.
func (tr *Tracker) forEachReplica(f func(*replica, *kubectl.PortForward) error) map[*replica]error {
	results := map[*replica]error{}
	var calls sync.WaitGroup
	tr.mu.Lock()
	for _, r := range tr.replicas {
		if tunnel := r.portForward; tunnel != nil {
			calls.Go(func() {
				err := f(r, tunnel)
				tr.mu.Lock()
				defer tr.mu.Unlock()
				results[r] = err
			})
		}
	}
	tr.mu.Unlock()
	calls.Wait()
	return results
}

// GetFromAllPods requests an admin endpoint from every replica and returns the
// response bodies by pod name. It fails only if no replica responds
// successfully.
func (tr *Tracker) GetFromAllPods(ctx context.Context, path string) (map[string][]byte, error) {
	var mu sync.Mutex
	bodies := map[string][]byte{}
	results := tr.forEachReplica(func(r *replica, tunnel *kubectl.PortForward) error {
		body, err := Fetch(ctx, "http://"+tunnel.Address+path)
		if err == nil {
			mu.Lock()
			defer mu.Unlock()
			bodies[r.podName] = body
		}
		return err
	})
	if len(bodies) > 0 {
		return bodies, nil
	}
	return nil, cmp.Or(append(slices.Collect(maps.Values(results)), errors.New("no replica is connected"))...)
}

// sleep waits for d and reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
