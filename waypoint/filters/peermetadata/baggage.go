package peermetadata

import (
	"cmp"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// maxValueLen is the maximum length of a baggage value, in bytes. No Kubernetes
// name is longer, and longer values are ignored.
const maxValueLen = 253

// ParseBaggage parses the baggage header in which a ztunnel or waypoint
// describes a workload, for example
// "k8s.deployment.name=cart,service.name=cart". It returns nil if s contains no
// recognized key with a usable value.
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
			p.Workload = value
			p.Type = strings.Split(key, ".")[1]
		// The service.* and app.* keys each default to the value of their
		// counterpart.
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

// MarkRemote sets p.Remote for a proxy in localCluster, and returns p. p may be
// nil, and must not be in use yet.
func MarkRemote(p *telemetry.Peer, localCluster string) *telemetry.Peer {
	if p != nil {
		p.Remote = localCluster != "" && p.Cluster != "" && p.Cluster != localCluster
	}
	return p
}

// Baggage returns the baggage header value that describes the proxy with the
// given xDS node. It returns "" if the node has no relevant metadata.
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
	add("k8s."+workloadKindFromOwner(metaString("OWNER"), metaString("WORKLOAD_NAME"))+".name",
		metaString("WORKLOAD_NAME"))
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

// workloadKindFromOwner returns the workload kind in an owner reference such as
// "kubernetes://apis/apps/v1/namespaces/shop/deployments/waypoint". It returns
// "pod" if the kind is not recognized.
func workloadKindFromOwner(owner, workload string) string {
	rest, ok := strings.CutSuffix(owner, "s/"+workload)
	kind := rest[strings.LastIndexByte(rest, '/')+1:]
	if ok && (kind == "deployment" || kind == "job" || kind == "cronjob") {
		return kind
	}
	return "pod"
}

// A baggageCache caches parsed baggage headers, so that equal headers yield the
// same *telemetry.Peer. Metrics use that pointer as a key.
type baggageCache struct {
	localCluster string

	mu            sync.RWMutex
	peers         map[string]*telemetry.Peer
	totalKeyBytes int
}

// maxCacheBytes limits the total length of the keys in a [baggageCache]. It
// allows about 10,000 workloads at the typical 200 bytes. Clients control the
// keys, so the whole cache is cleared when it exceeds the limit.
const maxCacheBytes = 2 << 20

func (c *baggageCache) lookup(baggage string) *telemetry.Peer {
	c.mu.RLock()
	peer, ok := c.peers[baggage]
	c.mu.RUnlock()
	if ok {
		return peer
	}
	baggage = strings.Clone(baggage) // do not retain the request's header buffer
	peer = MarkRemote(ParseBaggage(baggage), c.localCluster)
	c.mu.Lock()
	defer c.mu.Unlock()
	if existing, ok := c.peers[baggage]; ok {
		return existing
	}
	c.totalKeyBytes += len(baggage)
	if c.peers == nil || c.totalKeyBytes > maxCacheBytes {
		c.peers = map[string]*telemetry.Peer{}
		c.totalKeyBytes = len(baggage)
	}
	c.peers[baggage] = peer
	return peer
}
