package peermetadata

import (
	"cmp"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// maxName bounds a value in baggage, in bytes: no name in Kubernetes is longer, and what is longer is left out.
const maxValueLen = 253

// ParseBaggage reads what a ztunnel or a waypoint says of a workload in the header baggage: "k8s.deployment.name=cart,service.name=cart,…".
// nil: nothing that is known here.
func ParseBaggage(s string) *telemetry.Peer {
	var p telemetry.Peer
	for member := range strings.SplitSeq(s, ",") {
		key, value, _ := strings.Cut(strings.TrimSpace(member), "=")
		if value == "" || len(value) > maxValueLen {
			continue
		}
		switch key {
		case "k8s.namespace.name":
			p.Namespace = value
		case "k8s.cluster.name":
			p.Cluster = value
		case "k8s.instance.name":
			p.Name = value
		case "cloud.region":
			p.Region = value
		case "cloud.availability_zone":
			p.Zone = value
		case "k8s.deployment.name", "k8s.pod.name", "k8s.job.name", "k8s.cronjob.name":
			p.Workload, p.Type = value, strings.Split(key, ".")[1]
		// One of the two says both, unless the other is there too.
		case "service.name":
			p.CanonicalService = value
			p.App = cmp.Or(p.App, value)
		case "app.name":
			p.App = value
			p.CanonicalService = cmp.Or(p.CanonicalService, value)
		case "service.version":
			p.CanonicalRevision = value
			p.Version = cmp.Or(p.Version, value)
		case "app.version":
			p.Version = value
			p.CanonicalRevision = cmp.Or(p.CanonicalRevision, value)
		}
	}
	if p == (telemetry.Peer{}) {
		return nil
	}
	return &p
}

// Baggage is what a proxy says of itself in the header baggage, from its node's metadata. Empty if they say nothing.
func Baggage(node *corev3.Node) string {
	meta := node.GetMetadata().GetFields()
	labels := meta["LABELS"].GetStructValue().GetFields()
	metaString := func(name string) string { return meta[name].GetStringValue() }
	label := func(names ...string) string {
		for _, name := range names {
			if v := labels[name].GetStringValue(); v != "" {
				return v
			}
		}
		return ""
	}
	var parts []string
	add := func(key, value string) {
		if value != "" {
			parts = append(parts, key+"="+value)
		}
	}
	add("k8s."+ownerKind(metaString("OWNER"), metaString("WORKLOAD_NAME"))+".name", metaString("WORKLOAD_NAME"))
	service, app := label("service.istio.io/canonical-name"), label("app", "app.kubernetes.io/name")
	add("service.name", service)
	if app != service {
		add("app.name", app)
	}
	revision, version := label("service.istio.io/canonical-revision"), label("version", "app.kubernetes.io/version")
	add("service.version", revision)
	if version != revision {
		add("app.version", version)
	}
	add("k8s.namespace.name", metaString("NAMESPACE"))
	add("k8s.cluster.name", metaString("CLUSTER_ID"))
	add("k8s.instance.name", metaString("NAME"))
	add("cloud.region", node.GetLocality().GetRegion())
	add("cloud.availability_zone", node.GetLocality().GetZone())
	return strings.Join(parts, ",")
}

// ownerType is the kind in "kubernetes://apis/apps/v1/namespaces/shop/deployments/waypoint".
func ownerKind(owner, workload string) string {
	rest, ok := strings.CutSuffix(owner, "s/"+workload)
	if kind := rest[strings.LastIndexByte(rest, '/')+1:]; ok &&
		(kind == "deployment" || kind == "job" || kind == "cronjob") {
		return kind
	}
	return "pod"
}

// peers keeps what baggage said, so that a workload that says the same is the same pointer: metrics use it as a key.
type baggageCache struct {
	mu        sync.RWMutex
	byBaggage map[string]*telemetry.Peer
	keyBytes  int // bytes of the keys
}

// maxKnown bounds the keys, in bytes: some 10,000 workloads of the usual 200 bytes. Clients write them, so with more all are forgotten.
const maxCacheBytes = 2 << 20

func (p *baggageCache) lookup(baggage string) *telemetry.Peer {
	p.mu.RLock()
	peer, ok := p.byBaggage[baggage]
	p.mu.RUnlock()
	if ok {
		return peer
	}
	baggage = strings.Clone(baggage) // it is part of a request's head
	peer = ParseBaggage(baggage)
	p.mu.Lock()
	defer p.mu.Unlock()
	if existing, ok := p.byBaggage[baggage]; ok {
		return existing
	}
	if p.keyBytes += len(baggage); p.byBaggage == nil || p.keyBytes > maxCacheBytes {
		p.byBaggage, p.keyBytes = map[string]*telemetry.Peer{}, len(baggage)
	}
	p.byBaggage[baggage] = peer
	return peer
}
