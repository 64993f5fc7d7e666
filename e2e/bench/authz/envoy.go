package authzbench

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

// principalHeader is the request header that carries the principal. Envoy
// copies it into filter state, where a waypoint keeps the principal.
const principalHeader = "x-principal"

// loadConnectionCount is the number of connections needed to keep one Envoy
// worker busy.
const loadConnectionCount = 8

// Envoy is a running Envoy process with one listener for each policy count,
// plus one listener without RBAC.
type Envoy struct {
	process                   *envoy.Process
	listenerAddrByPolicyCount map[int]string
}

// BaselineWithoutRBACFilter can be passed in place of a policy count to the
// methods of [Envoy]. It selects the baseline listener, which has no RBAC
// filter.
const BaselineWithoutRBACFilter = 0

// StartEnvoy starts an Envoy with one worker and a listener for each policy
// count in sizes.
func StartEnvoy(ctx context.Context, sizes []int) (*Envoy, error) {
	var listeners []any
	for _, n := range append([]int{BaselineWithoutRBACFilter}, sizes...) {
		l, err := buildListener(n)
		if err != nil {
			return nil, err
		}
		listeners = append(listeners, l)
	}
	bootstrap, err := json.Marshal(map[string]any{"static_resources": map[string]any{"listeners": listeners}})
	if err != nil {
		return nil, err
	}
	p, err := envoy.Start(ctx, envoy.Config{Bootstrap: bootstrap})
	if err != nil {
		return nil, err
	}
	e := &Envoy{process: p, listenerAddrByPolicyCount: map[int]string{}}
	for _, n := range append([]int{BaselineWithoutRBACFilter}, sizes...) {
		if e.listenerAddrByPolicyCount[n], err = p.ListenerAddress(ctx, listenerName(n)); err != nil {
			return nil, errors.Join(err, p.Stop())
		}
	}
	return e, nil
}

// Stop terminates the Envoy process.
func (e *Envoy) Stop() error { return e.process.Stop() }

func listenerName(n int) string { return fmt.Sprintf("policies-%d", n) }

func buildListener(n int) (any, error) {
	type object = map[string]any
	typed := func(name, typ string, config object) object {
		config["@type"] = "type.googleapis.com/" + typ
		return object{"name": name, "typed_config": config}
	}
	filters := []object{typed("principal", "envoy.extensions.filters.http.set_filter_state.v3.Config", object{
		"on_request_headers": []object{{
			"object_key":    authz.PeerPrincipal,
			"factory_key":   "envoy.string",
			"format_string": object{"text_format_source": object{"inline_string": "%REQ(" + principalHeader + ")%"}},
		}},
	})}
	if n != BaselineWithoutRBACFilter {
		rules, err := toJSON(RulesToRBAC(GenerateRules(n)))
		if err != nil {
			return nil, err
		}
		filters = append(filters, typed("rbac", "envoy.extensions.filters.http.rbac.v3.RBAC", object{"rules": rules}))
	}
	filters = append(filters,
		typed("envoy.filters.http.router", "envoy.extensions.filters.http.router.v3.Router", object{}))
	return object{
		"name":    listenerName(n),
		"address": object{"socket_address": object{"address": "127.0.0.1", "port_value": 0}},
		"filter_chains": []object{
			{
				"filters": []object{
					typed("hcm", "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
						object{
							"stat_prefix":  listenerName(n),
							"http_filters": filters,
							"route_config": object{
								"virtual_hosts": []object{{"name": "all", "domains": []string{"*"}, "routes": []object{{
									"match": object{"prefix": "/"},
									"direct_response": object{
										"status": http.StatusOK, "body": object{"inline_string": "ok"},
									},
								}}}},
							},
						}),
				},
			},
		},
	}, nil
}

func toJSON(rules *rbacv3.RBAC) (json.RawMessage, error) { return protojson.Marshal(rules) }

// Decide sends r to the listener with n policies and reports whether Envoy
// allowed it.
func (e *Envoy) Decide(n int, r Request) (bool, error) {
	c, err := dialKeepAliveClient(e.listenerAddrByPolicyCount[n], r)
	if err != nil {
		return false, err
	}
	defer c.close()
	return c.roundTrip()
}

// CPUCost is the CPU time that Envoy used for a number of requests.
type CPUCost struct {
	RequestCount int64
	CPUTime      time.Duration // user and system time of the process
}

// PerRequest returns the average CPU time per request.
func (c CPUCost) PerRequest() time.Duration { return c.CPUTime / time.Duration(max(c.RequestCount, 1)) }

// Measure sends [LastPolicyRequest] in a closed loop to the listener with n
// policies, and returns the CPU time that Envoy used over the duration window.
// It first warms up for a fifth of that duration.
func (e *Envoy) Measure(ctx context.Context, n int, window time.Duration) (CPUCost, error) {
	var requests atomic.Int64
	var stop atomic.Bool
	var wg sync.WaitGroup
	errs := make(chan error, loadConnectionCount)
	for range loadConnectionCount {
		c, err := dialKeepAliveClient(e.listenerAddrByPolicyCount[n], LastPolicyRequest)
		if err != nil {
			return CPUCost{}, err
		}
		defer c.close()
		wg.Go(func() {
			for !stop.Load() {
				if allowed, err := c.roundTrip(); err != nil || !allowed {
					errs <- fmt.Errorf("envoy with %d policies: allowed %v, %w", n, allowed, err)
					return
				}
				requests.Add(1)
			}
		})
	}
	wait := func(d time.Duration) (int64, time.Duration) {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
		cpu, err := proxyproc.CPUTime(e.process.PID())
		if err != nil {
			errs <- err
		}
		return requests.Load(), cpu
	}
	began, cpuBegan := wait(window / 5)
	ended, cpuEnded := wait(window)
	stop.Store(true)
	wg.Wait()
	select {
	case err := <-errs:
		return CPUCost{}, err
	default:
	}
	return CPUCost{ended - began, cpuEnded - cpuBegan}, context.Cause(ctx)
}

// A keepAliveClient sends the same request repeatedly on one connection.
type keepAliveClient struct {
	conn       net.Conn
	reader     *bufio.Reader
	rawRequest []byte
}

// responseTimeout is far longer than any response takes, even with 10,000
// policies on a loaded machine.
const responseTimeout = 30 * time.Second

func dialKeepAliveClient(address string, r Request) (*keepAliveClient, error) {
	conn, err := net.DialTimeout("tcp", address, responseTimeout)
	if err != nil {
		return nil, err
	}
	text := fmt.Sprintf("%s %s HTTP/1.1\r\nHost: shop:8080\r\n", r.Method, r.Path)
	if r.Principal != "" {
		text += principalHeader + ": " + r.Principal + "\r\n"
	}
	return &keepAliveClient{conn, bufio.NewReader(conn), []byte(text + "\r\n")}, nil
}

func (c *keepAliveClient) close() { _ = c.conn.Close() } // no request is in flight

func (c *keepAliveClient) roundTrip() (allowed bool, err error) {
	if err := c.conn.SetDeadline(time.Now().Add(responseTimeout)); err != nil {
		return false, err
	}
	if _, err := c.conn.Write(c.rawRequest); err != nil {
		return false, err
	}
	resp, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return false, err
	}
	_, err = io.Copy(io.Discard, resp.Body)
	_ = resp.Body.Close() // already read to EOF
	switch resp.StatusCode {
	case http.StatusOK:
		return true, err
	case http.StatusForbidden:
		return false, err
	}
	return false, errors.Join(err, fmt.Errorf("status %d", resp.StatusCode))
}
