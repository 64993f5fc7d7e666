package reference

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// A TCPSession is a TCP connection to be evaluated by one of the policy sets.
type TCPSession struct {
	PolicySetIndex int
	// Conn must have a PROXY header. RunTCPSessions replaces its source port,
	// which selects the filter chain.
	Conn    *pair.ConnSettings
	Request *pair.Request
}

// firstSourcePort is the first of the source ports with which a TCP test
// session selects its policy set. Envoy chooses the filter chain by the source
// port in the PROXY protocol header. That port is available for this purpose
// because no policy can match on it.
const firstSourcePort = 1000

// TLV types of the PROXY header, and the metadata that the listener filter
// stores their values in.
const (
	principalTLVType     = 0xE0
	sessionTLVType       = 0xE1
	tlvMetadataNamespace = "differential.proxy"
	sessionMetadataKey   = "session"
)

// maxConcurrentSessions is the number of sessions that are open at the same
// time.
const maxConcurrentSessions = 16

// RunTCPSessions starts an Envoy with a filter chain for each set, opens the
// sessions, and returns the outcome of each. A session was allowed if the echo
// filter behind the policies responded. The deciding policy and the shadow
// results are read from the access log.
func RunTCPSessions(
	ctx context.Context, sets []*pair.ChainPolicies, sessions []TCPSession,
) (outcomes []pair.ChainResult, err error) {
	dir, err := os.MkdirTemp("", "differential-tcp-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	log := filepath.Join(dir, "access.log")
	config, err := tcpBootstrap(sets, log)
	if err != nil {
		return nil, err
	}
	process, err := envoy.Start(ctx, envoy.Config{Bootstrap: config, ComponentLogLevel: "misc:error"})
	if err != nil {
		return nil, err
	}
	text, err := process.ListenerAddress(ctx, "tcp")
	if err != nil {
		return nil, errors.Join(err, process.Stop())
	}
	listener := netip.MustParseAddrPort(text)
	outcomes = make([]pair.ChainResult, len(sessions))
	group, _ := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentSessions)
	for i, s := range sessions {
		group.Go(func() error {
			echoed, err := s.probeEcho(listener.Port(), i)
			outcomes[i].Allowed = echoed
			if err != nil {
				return fmt.Errorf("session %d on %v: %w", i, s.Conn, err)
			}
			return nil
		})
	}
	err = group.Wait()
	if err = errors.Join(err, process.Stop()); err != nil { // stopping flushes the access log
		return nil, err
	}
	return outcomes, fillOutcomesFromAccessLog(log, outcomes)
}

// probeEcho opens the session, sends one byte, and reports whether it was
// echoed.
func (s *TCPSession) probeEcho(port uint16, id int) (bool, error) {
	d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(s.Conn.Source, 0)), Timeout: ioTimeout}
	c, err := d.Dial("tcp", netip.AddrPortFrom(s.Conn.Destination, port).String())
	if err != nil {
		return false, err
	}
	defer func() { _ = c.Close() }() // the response has been read
	if err := c.SetDeadline(time.Now().Add(ioTimeout)); err != nil {
		return false, err
	}
	fields := []proxyTLV{{sessionTLVType, strconv.Itoa(id)}}
	if s.Request.Principal != "" {
		fields = append(fields, proxyTLV{principalTLVType, s.Request.Principal})
	}
	source := netip.AddrPortFrom(s.Conn.ProxyProtocolSource.Addr(),
		// There are only a few hundred sets.
		firstSourcePort+uint16(s.PolicySetIndex))
	if _, err := c.Write(append(proxyProtocolV2Header(source, s.Conn.ProxyProtocolDestination, fields),
		'x')); err != nil {
		return false, err
	}
	_, err = io.ReadFull(c, make([]byte, 1))
	if errors.Is(err, io.EOF) {
		return false, nil
	}
	return err == nil, err
}

func tcpBootstrap(sets []*pair.ChainPolicies, log string) ([]byte, error) {
	var chains jsonList
	for i, p := range sets {
		filters := jsonList{
			typedExtension("state", "envoy.extensions.filters.network.set_filter_state.v3.Config",
				jsonObject{"on_new_connection": jsonList{jsonObject{
					"object_key":    authz.PeerPrincipal,
					"factory_key":   "envoy.string",
					"skip_if_empty": true,
					"format_string": jsonObject{"omit_empty_values": true, "text_format_source": jsonObject{
						"inline_string": "%DYNAMIC_METADATA(" + tlvMetadataNamespace + ":" + authz.PeerPrincipal + ")%",
					}},
				}, clientAddressRule()}}),
		}
		for k := range p.Filters {
			b, err := protojson.Marshal(p.NetworkFilterConfig(k))
			if err != nil {
				return nil, err
			}
			config := jsonObject{}
			if err := json.Unmarshal(b, &config); err != nil {
				return nil, err
			}
			filters = append(filters,
				typedExtension(filterName(k), "envoy.extensions.filters.network.rbac.v3.RBAC", config))
		}
		filters = append(filters, typedExtension("echo", "envoy.extensions.filters.network.echo.v3.Echo", nil))
		chains = append(chains, jsonObject{
			"name":               strconv.Itoa(i),
			"filters":            filters,
			"filter_chain_match": jsonObject{"source_ports": jsonList{firstSourcePort + i}},
		})
	}
	field := func(kind int, key string) jsonObject {
		return jsonObject{
			"tlv_type": kind, "on_tlv_present": jsonObject{"metadata_namespace": tlvMetadataNamespace, "key": key},
		}
	}
	return json.Marshal(jsonObject{
		"node": jsonObject{"id": "reference", "cluster": "differential"},
		"layered_runtime": jsonObject{"layers": jsonList{jsonObject{"name": "static", "static_layer": jsonObject{
			"re2.max_program_size.error_level": 32768,
		}}}},
		"static_resources": jsonObject{"listeners": jsonList{jsonObject{
			"name":          "tcp",
			"address":       wildcardAddress(),
			"filter_chains": chains,
			"listener_filters": jsonList{
				proxyProtocolFilter(jsonList{
					field(principalTLVType, authz.PeerPrincipal), field(sessionTLVType, sessionMetadataKey),
				}),
			},
			"access_log": jsonList{
				typedExtension("file", "envoy.extensions.access_loggers.file.v3.FileAccessLog", jsonObject{
					"path": log, "log_format": jsonObject{"json_format": jsonObject{
						"session": "%DYNAMIC_METADATA(" + tlvMetadataNamespace + ":" + sessionMetadataKey + ")%",
						"details": "%CONNECTION_TERMINATION_DETAILS%",
						"rbac":    "%DYNAMIC_METADATA(envoy.filters.network.rbac)%",
					}},
				}),
			},
		}}},
	})
}

// fillOutcomesFromAccessLog completes outcomes from the access log at path,
// which must have exactly one line for each session.
func fillOutcomesFromAccessLog(path string, outcomes []pair.ChainResult) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	seen := make([]bool, len(outcomes))
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		var line struct {
			Session string
			Details string
			RBAC    map[string]string
		}
		if err := json.Unmarshal(lines.Bytes(), &line); err != nil {
			return fmt.Errorf("access log %q: %w", lines.Bytes(), err)
		}
		i, err := strconv.Atoi(line.Session)
		if err != nil || i >= len(outcomes) || seen[i] {
			return fmt.Errorf("access log %q: unknown or duplicate session", lines.Bytes())
		}
		seen[i] = true
		outcomes[i].ResponseCodeDetails = line.Details
		if err := fillOutcomeFromMetadata(&outcomes[i], line.RBAC); err != nil {
			return err
		}
	}
	for i, ok := range seen {
		if !ok {
			return fmt.Errorf("session %d is not in the access log", i)
		}
	}
	return lines.Err()
}
