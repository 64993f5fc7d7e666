package conformance

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// listenersPath leaves out the clusters and certificates, which have no rules.
const listenersPath = "config_dump?resource=dynamic_listeners"

// dumpTimeout is enough for the dump of thousands of Services through kubectl.
const dumpTimeout = time.Minute

// A DumpSource provides the configuration dump of one replica.
type DumpSource struct {
	Name string
	// Live is true if reading again can give a newer configuration.
	Live bool
	// IsPod is true for a replica in the cluster.
	IsPod bool
	Read  func(context.Context) ([]byte, error)
	// ReadServerInfo returns the replica's /server_info. It is nil for a file.
	ReadServerInfo func(context.Context) ([]byte, error)
}

// FileDump returns the source for a saved dump. The path "-" means stdin.
func FileDump(path string, stdin io.Reader) DumpSource {
	return DumpSource{Name: path, Read: func(context.Context) ([]byte, error) {
		if path == "-" {
			return io.ReadAll(stdin)
		}
		return os.ReadFile(path)
	}}
}

// AdminDump returns the source for the admin port at address, a host and a port.
func AdminDump(address string) DumpSource {
	return liveDump(address, func(ctx context.Context, path string) ([]byte, error) {
		return replicas.FetchWithin(ctx, "http://"+address+"/"+path, dumpTimeout)
	})
}

// liveDump returns the source for a replica whose admin routes fetch reads.
func liveDump(name string, fetch func(ctx context.Context, path string) ([]byte, error)) DumpSource {
	return DumpSource{
		Name:           name,
		Live:           true,
		Read:           func(ctx context.Context) ([]byte, error) { return fetch(ctx, listenersPath) },
		ReadServerInfo: func(ctx context.Context) ([]byte, error) { return fetch(ctx, "server_info") },
	}
}

// ReplicaDumps returns a source for each pod of a Gateway that has started and is not
// terminating. If it finds none, it returns one source that fails with the reason.
func (c *KubeCluster) ReplicaDumps(ctx context.Context, namespace, gateway string) (all []DumpSource) {
	pods, err := c.RunningPods(ctx, namespace, gateway)
	for _, pod := range pods {
		source := liveDump(pod, func(ctx context.Context, path string) (body []byte, err error) {
			err = replicas.ReadAdmin(ctx, c.Kubectl, namespace, pod, dumpTimeout,
				func(get func(string) ([]byte, error)) (err error) {
					body, err = get(path)
					return err
				})
			return body, err
		})
		source.IsPod = true
		all = append(all, source)
	}
	if all != nil {
		return all
	}
	if err == nil {
		err = errors.New("the waypoint has no pods that are running")
	}
	return []DumpSource{{Name: gateway, Read: func(context.Context) ([]byte, error) { return nil, err }}}
}

// RunningPods returns the names of the pods of a Gateway that can get traffic.
func (c *KubeCluster) RunningPods(ctx context.Context, namespace, gateway string) (names []string, _ error) {
	pods, err := replicas.ListPods(ctx, c.Kubectl, namespace, gateway)
	for _, pod := range pods {
		if !pod.Terminating() && pod.Status.Phase != "Pending" {
			names = append(names, pod.Name())
		}
	}
	return names, err
}

// podAddresses is the key in [dump.chains] for requests to the addresses of pods.
const podAddresses = ""

const gowaypointUserAgent = "gowaypoint"

// A dump holds the filter chains of one replica.
type dump struct {
	// chains is keyed by [hostKey] or [podAddresses].
	chains       map[string]map[uint16][]*manifest.FilterChain
	trustDomains []string
	// userAgent returns the name of the proxy, or "" if it is unknown. Few rules
	// depend on it, so it is read on first use.
	userAgent func() string
}

// readUserAgent returns the name that the replica reports, or "" if it is unknown.
func readUserAgent(ctx context.Context, source DumpSource) string {
	if source.ReadServerInfo == nil {
		return ""
	}
	var info struct {
		Version string
		Node    struct {
			UserAgent string `json:"user_agent_name"`
		}
	}
	body, err := source.ReadServerInfo(ctx)
	if err != nil || json.Unmarshal(body, &info) != nil {
		return ""
	}
	// A program that embeds the proxy supplies its own node. Where Envoy's version
	// names its TLS library, gowaypoint's names the Go release.
	if info.Node.UserAgent == "" && strings.Contains(info.Version, "/RELEASE/go1.") {
		return gowaypointUserAgent
	}
	return info.Node.UserAgent
}

// hostKey returns the name of the Service that host belongs to, whatever the
// cluster's domain is. It returns any other host unchanged.
func hostKey(host string) string {
	if name, namespace, ok := mesh.SplitServiceHost(host); ok {
		return "Service/" + namespace + "/" + name
	}
	return host
}

func readDump(ctx context.Context, source DumpSource) (*dump, error) {
	text, err := source.Read(ctx)
	if err != nil {
		return nil, err
	}
	set, err := manifest.Read([]manifest.SourceFile{{Name: "config_dump", Data: text}}, manifest.Options{})
	if err != nil {
		return nil, err
	}
	d := &dump{chains: map[string]map[uint16][]*manifest.FilterChain{}}
	for i := range set.FilterChains {
		c := &set.FilterChains[i]
		d.trustDomains = append(d.trustDomains, c.TrustDomains...)
		name, ok := istioname.ParseCluster(c.Name)
		servesService := ok && name.Direction == istioname.InboundVIP
		servesPods := c.Name == "direct-http" || c.Name == "direct-tcp"
		if !servesService && !servesPods {
			continue
		}
		key := hostKey(name.Host)
		if d.chains[key] == nil {
			d.chains[key] = map[uint16][]*manifest.FilterChain{}
		}
		ports := d.chains[key]
		if c.IsHTTP { // a request makes a better example than a connection
			ports[name.Port] = slices.Insert(ports[name.Port], 0, c)
		} else {
			ports[name.Port] = append(ports[name.Port], c)
		}
	}
	if len(d.chains) == 0 {
		return nil, fmt.Errorf("it has no listener of a waypoint; expected /config_dump, or the output of %q",
			"istioctl proxy-config all POD -o json")
	}
	inDump := set.FilterChains[0].UserAgent
	d.userAgent = sync.OnceValue(func() string {
		if inDump != "" {
			return inDump
		}
		return readUserAgent(ctx, source)
	})
	return d, nil
}
