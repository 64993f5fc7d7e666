package testmesh

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"strings"
)

//go:embed testdata/tcp-chain.json
var tcpChainTemplate string

// Port is the protocol that a service's port is declared as, by its name or appProtocol.
type Port int

const (
	// HTTP is what testdata/waypoint.json has. The pod gets HTTP/1.1.
	HTTP Port = iota
	// HTTP2 is a port that is declared as http2 or grpc; the two make no difference to a waypoint. The client may speak either
	// version, the pod gets HTTP/2.
	HTTP2
	// TCP is a port without HTTP: a network RBAC filter and a TCP proxy (testdata/tcp-chain.json). Of a policy only the client
	// counts; [Policy.Method] can say nothing about it.
	TCP
)

// name puts the port's protocol into the names of chains and clusters.
func (p Port) renameResources(resources string) string {
	if p == TCP {
		return strings.NewReplacer("|8080|http|", "|8080|tcp|", `"subset": "http"`,
			`"subset": "tcp"`).Replace(resources)
	}
	return resources
}

// declare changes what istiod sends for an HTTP port into what it sends for another one.
func (p Port) applyProtocol(r *Resources, policy Policy) error {
	switch p {
	case HTTP2:
		r.EachObject(enableHTTP2)
	case TCP:
		rules, err := policy.tcpRules()
		if err != nil {
			return err
		}
		var chain jsonObject
		if err := json.Unmarshal([]byte(strings.Replace(tcpChainTemplate, `"@RULES@"`, string(rules), 1)),
			&chain); err != nil {
			return fmt.Errorf("testdata/tcp-chain.json: %w", err)
		}
		for _, l := range r.Listeners {
			if l["name"] == "main_internal" {
				l["filter_chains"] = []any{chain}
			}
		}
	}
	return nil
}

func enableHTTP2(o jsonObject) {
	switch {
	case o["stat_prefix"] == "inbound_0.0.0.0_8080;":
		o["http2_protocol_options"] = jsonObject{}
	case o["type"] == "EDS":
		const options = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
		o["typed_extension_protocol_options"] = jsonObject{options: jsonObject{
			"@type":                "type.googleapis.com/" + options,
			"explicit_http_config": jsonObject{"http2_protocol_options": jsonObject{}},
		}}
	}
}
