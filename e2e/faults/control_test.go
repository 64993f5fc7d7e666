package faults

import (
	"encoding/json"
	"maps"
	"strings"
	"testing"
	"time"

	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func init() {
	maps.Copy(parties, map[string]party{
		"istiod": {places: map[string]try{
			"configuration":       changes,
			"first configuration": starts(options{}, func(s *surroundings) *relay { return s.istiod }),
		}},
		"CA": {options: shortLived, places: map[string]try{
			"certificate":       certificate,
			"first certificate": starts(shortLived, func(s *surroundings) *relay { return s.certs }),
		}},
		"JWKS": {places: map[string]try{"first keys": firstKeys}},
	})
}

// lasts is how long trouble with istiod and its CA lasts at least: the waypoint has tried again by then, more than once.
const lasts = 2 * time.Second

// keepalive is how long the waypoint takes to see that an istiod does not answer any more: it asks after 30 s and waits for 10.
const keepalive = 40 * time.Second

// renewed is when a certificate of shortLived is renewed: after a fifth of its life.
const renewed = 4 * time.Second

// shortLived is for a waypoint whose certificates last for seconds. Its keys are of the kind that costs little.
var shortLived = options{asksCA: true, env: []string{
	"SECRET_TTL=" + (5 * renewed).String(), "SECRET_GRACE_PERIOD_RATIO=0.8", "ECC_SIGNATURE_ALGORITHM=ECDSA",
}}

// changes makes trouble with istiod while it has a change to send: a service gets its pod back. Clients of others notice nothing, and the change
// is in force soon after the trouble.
//
// Silence is that of a host that has gone: only keepalives tell.
func changes(t *testing.T, _ *surroundings, fault string) outcome {
	t.Helper()
	s := surround(t, options{pods: []string{"pod", "neighbour"}})
	without, with := s.endpoints("pod")
	_, err := s.control.Push([]*discoveryv3.Resource{without})
	testutil.NoError(t, err)
	for began := time.Now(); ask(s.clients, "pod", "/", soon).gets != "503"; time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > soon {
			t.Fatal("a service without a pod goes on answering")
		}
	}
	inForce := soon
	switch fault {
	case refused:
		testutil.NoError(t, s.istiod.begin(fault, connecting))
		s.control.Put(with)
	case silence:
		s.istiod.strand()
		_, err = s.control.Push([]*discoveryv3.Resource{with})
		testutil.NoError(t, err)
		inForce = keepalive + soon
	default:
		testutil.NoError(t, s.istiod.begin(fault, answering))
		_, err = s.control.Push([]*discoveryv3.Resource{with})
		testutil.NoError(t, err)
	}
	o := worst(s.clients, "neighbour", lasts)
	testutil.NoError(t, s.istiod.over())
	testutil.NoError(t, worksWithin(inForce, s.clients, "pod"))
	return o
}

// endpoints returns those of a pod's service: none, and the pod.
func (s *surroundings) endpoints(pod string) (without, with *discoveryv3.Resource) {
	s.t.Helper()
	for _, o := range s.resources.Endpoints {
		name, _ := o["cluster_name"].(string)
		if !strings.Contains(name, "|"+pod+".") {
			continue
		}
		text, err := json.Marshal(o)
		testutil.NoError(s.t, err)
		full := &anypb.Any{}
		testutil.NoError(s.t, protojson.Unmarshal(text, full))
		none, err := anypb.New(&endpointv3.ClusterLoadAssignment{ClusterName: name})
		testutil.NoError(s.t, err)
		return &discoveryv3.Resource{Name: name, Resource: none}, &discoveryv3.Resource{Name: name, Resource: full}
	}
	s.t.Fatalf("no endpoints of %s", pod)
	return nil, nil
}

// certificate makes trouble with the CA while the certificate is to be renewed. Clients that come anew are served with the old one, and see a new one
// soon after.
func certificate(t *testing.T, s *surroundings, fault string) outcome {
	t.Helper()
	serial := func() (string, outcome) {
		c := s.client("client", s.address)
		defer c.Close()
		o := ask(c, "neighbour", "/", patience)
		if c.Certificate() == nil {
			return "", o
		}
		return c.Certificate().SerialNumber.String(), o
	}
	when := answering
	if fault == refused || fault == silence {
		when = connecting
	}
	testutil.NoError(t, s.certs.begin(fault, when))
	last, all := "", outcome{}
	for began := time.Now(); time.Since(began) < renewed+lasts/2; time.Sleep(100 * time.Millisecond) {
		now, o := serial()
		if o.gets != "200" || o.after > all.after {
			all = o
		}
		last = now
	}
	testutil.NoError(t, s.certs.over())
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		if now, o := serial(); now != last && o.gets == "200" {
			return all
		}
		if time.Since(began) > renewed+soon+machine.busy(began) {
			t.Error("no new certificate comes")
			return all
		}
	}
}

// starts makes trouble with whom a new waypoint waits for. What its client gets is counted from the end of the trouble.
func starts(o options, who func(*surroundings) *relay) try {
	return func(t *testing.T, _ *surroundings, fault string) outcome {
		t.Helper()
		o := o // for this one
		var over time.Time
		o.pods = []string{"neighbour"}
		o.before = func(s *surroundings) {
			r, when := who(s), answering
			if fault == refused || fault == silence {
				when = connecting
			}
			testutil.NoError(t, r.begin(fault, when))
			over = time.Now().Add(lasts)
			time.AfterFunc(lasts, func() {
				if err := r.over(); err != nil {
					t.Error(err)
				}
			})
		}
		fresh := surround(t, o)
		gets := ask(fresh.clients, "neighbour", "/", patience).gets
		return outcome{gets, max(time.Since(over), 0)}
	}
}

// firstKeys makes trouble with the server of keys before a waypoint has any.
func firstKeys(t *testing.T, _ *surroundings, fault string) outcome {
	t.Helper()
	fresh := surround(t, options{pods: []string{"tokens", "keys"}})
	return at("keys", "tokens", "/", answering)(t, fresh, fault)
}
