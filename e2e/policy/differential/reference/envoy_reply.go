package reference

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// A Reply is Envoy's response to a request.
type Reply struct {
	status     int
	closesConn bool
	headers    map[string]string // the echo headers, by name
}

// readReply reads one response and discards its body. head must be true if the
// request's method was HEAD.
func (c *Conn) readReply(head bool) (*Reply, error) {
	line, err := c.reader.ReadSlice('\n')
	if err != nil {
		return nil, err
	}
	fields := bytes.Fields(line)
	if len(fields) < 2 {
		return nil, fmt.Errorf("malformed status line %q", line)
	}
	r := &Reply{headers: make(map[string]string, len(echoHeaders))}
	if r.status, err = strconv.Atoi(string(fields[1])); err != nil {
		return nil, err
	}
	length := 0
	for {
		line, err := c.reader.ReadSlice('\n')
		if err != nil {
			return nil, err
		}
		line = bytes.TrimRight(line, "\r\n")
		if len(line) == 0 {
			break
		}
		name, value, _ := bytes.Cut(line, []byte(": "))
		switch {
		case string(name) == "content-length":
			if length, err = strconv.Atoi(string(value)); err != nil {
				return nil, err
			}
		case string(name) == "connection":
			r.closesConn = string(value) == "close"
		case len(name) == 1:
			r.headers[string(name)] = string(value)
		}
	}
	if !head {
		_, err = c.reader.Discard(length)
	}
	return r, err
}

// MalformedReason returns the status code and response code details if Envoy
// rejected the request as invalid before evaluating any RBAC policy. It returns
// "" if the RBAC filters allowed or denied the request.
func (r *Reply) MalformedReason() string {
	if r.status == 200 || (r.status == 403 && strings.HasPrefix(r.headers[echoDetailsHeader], "rbac_")) {
		return ""
	}
	return fmt.Sprintf("%d %s", r.status, r.headers[echoDetailsHeader])
}

// Outcome returns the outcome that the chain's RBAC filters reported.
func (r *Reply) Outcome() (pair.ChainResult, error) {
	a := pair.ChainResult{Allowed: r.status == 200}
	if !a.Allowed {
		a.ResponseCodeDetails = r.headers[echoDetailsHeader]
	}
	text := r.headers[echoRBACMetadataHeader]
	if text == "" || text == "-" {
		return a, nil
	}
	var fields map[string]string
	if err := json.Unmarshal([]byte(text), &fields); err != nil {
		return a, fmt.Errorf("metadata %q: %w", text, err)
	}
	err := fillOutcomeFromMetadata(&a, fields)
	return a, err
}

// fillOutcomeFromMetadata sets the per-filter results in r from the dynamic
// metadata of the RBAC filters.
func fillOutcomeFromMetadata(r *pair.ChainResult, fields map[string]string) error {
	for key, value := range fields {
		if len(key) < 3 || key[0] != 'f' || key[1]-'0' >= pair.MaxRBACFilters {
			return fmt.Errorf("metadata has an unexpected key %q", key)
		}
		f := &r.OutcomePerFilter[key[1]-'0']
		switch key[3:] {
		case "enforced_effective_policy_id":
			f.MatchedPolicy = value
		case "enforced_engine_result":
			f.Result = value
		case "shadow_effective_policy_id":
			f.ShadowPolicy = value
		case "shadow_engine_result":
			f.ShadowResult = value
		default:
			return fmt.Errorf("metadata has an unexpected key %q", key)
		}
	}
	return nil
}

// DiffRequestAttributes describes how the attributes that Envoy's filters saw
// differ from v. It returns "" if they are the same.
func (r *Reply) DiffRequestAttributes(v *authz.Request) string {
	var diffs []string
	check := func(name, got, want string) {
		if got != want {
			diffs = append(diffs, fmt.Sprintf("%s: envoy has %q, authz has %q", name, got, want))
		}
	}
	check("path", r.headers[echoPathHeader], ">"+v.Path)
	check("authority", r.headers[echoHostHeader], ">"+v.Authority)
	check("method", r.headers[echoMethodHeader], ">"+v.Method)
	check("scheme", r.headers[echoSchemeHeader], ">"+v.Scheme)
	if !v.DirectRemoteIP.IsValid() {
		return strings.Join(diffs, "; ") // Envoy names a Unix socket by its path
	}
	parts := strings.Split(r.headers[echoAddressesHeader], "|")
	if len(parts) != 4 {
		return fmt.Sprintf("addresses: %q", r.headers[echoAddressesHeader])
	}
	address := func(name, got string, want netip.Addr) {
		if addr, err := netip.ParseAddr(got); err != nil || addr != want {
			check(name, got, want.String())
		}
	}
	address("remote address", parts[0], v.RemoteIP)
	address("direct remote address", parts[1], v.DirectRemoteIP)
	check("destination", parts[2], v.Destination.String())
	check("server name", strings.TrimPrefix(parts[3], "-"), v.ServerName)
	return strings.Join(diffs, "; ")
}
