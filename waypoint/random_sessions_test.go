package waypoint_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/extend"

	authv3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// filterCallsPerRequest records how often the counting filters and the
// authorization service have seen each request, by the request's X-Id header.
type filterCallsPerRequest struct {
	mu          sync.Mutex
	byRequestID map[string]map[string]int
}

func (c *filterCallsPerRequest) recordCall(id, part string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byRequestID[id] == nil {
		c.byRequestID[id] = map[string]int{}
	}
	c.byRequestID[id][part]++
}

// countFilterCalls installs a Go middleware and an ext_authz service that both
// count the requests that they see. It returns the counts.
func (m *fakeMeshEnvironment) countFilterCalls() *filterCallsPerRequest {
	c := &filterCallsPerRequest{byRequestID: map[string]map[string]int{}}
	m.startExtAuthzServer(func(_ context.Context, r *authv3.AttributeContext_HttpRequest) {
		c.recordCall(r.GetHeaders()["x-id"], "ext_authz")
	})
	m.extensions = append(m.extensions,
		extend.Middleware("count", func(config struct{ Part string }) func(http.Handler) http.Handler {
			return func(next http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					c.recordCall(r.Header.Get("X-Id"), config.Part)
					next.ServeHTTP(w, r)
				})
			}
		}))
	return c
}

// verifyNoFilterRanAgain returns an error if a configuration push caused an
// access control filter to run for the already open session s. Each access
// control filter that existed when s was opened must have run exactly once for
// s. A filter that was added later must not have run at all.
func (c *filterCallsPerRequest) verifyNoFilterRanAgain(s *echoSession) error {
	want := map[string]int{}
	for _, p := range s.initialListenerSettings {
		if p.effectWhenPushed == effectChangesAccessControl && s.requestID != "" {
			want[p.name]++
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := c.byRequestID[s.requestID]; s.requestID != "" && !maps.Equal(got, want) {
		return fmt.Errorf("the filters saw it %v times, want %v", got, want)
	}
	return nil
}

// A sessionOutcome is what must happen to an open TCP session or request when
// the configuration changes: it continues, it is reset, or it may be drained.
type sessionOutcome string

const (
	sessionContinues sessionOutcome = "continues"
	sessionIsReset   sessionOutcome = "is reset"
	sessionMayDrain  sessionOutcome = "may drain" // The rules allow both.
)

// expectedSessionOutcome predicts whether the last push leaves a long-lived
// session to the Service s open, resets it, or may drain it. The argument kind
// is the type of session, such as "TCP". The argument freshResult is whether a
// newly started waypoint with the new configuration accepts such a session.
func (ps *configPushSimulation) expectedSessionOutcome(
	kind string, s *serviceUnderTest, freshResult sessionOpenResult,
) sessionOutcome {
	isHTTP := kind != "TCP"
	before, now := s.prevConfigFeatures.namesOfFeaturesWithEffect(effectChangesAccessControl, effectRewritesHeaders),
		s.configFeatures.namesOfFeaturesWithEffect(effectChangesAccessControl, effectRewritesHeaders)
	sameStages := !isHTTP || slices.Equal(before, now)
	newGuard := isHTTP && slices.ContainsFunc(s.configFeatures.namesOfFeaturesWithEffect(effectChangesAccessControl),
		func(name string) bool {
			return !slices.Contains(before, name)
		})
	failsClosed := ps.connectTerminateFeatures.hasFeatureWithSupportLevel(featureUnsupported) ||
		slices.ContainsFunc(s.configFeatures, func(p *testListenerFeature) bool {
			return p.supportLevel == featureUnsupported && p.effectWhenPushed != effectFailsMatchingRoute &&
				(isHTTP || p.newNetworkFilter != nil)
		})
	switch {
	case freshResult == sessionAdmitted && !ps.isDrainTimeoutShort:
		return sessionContinues
	case ps.isDrainTimeoutShort && (failsClosed || newGuard || freshResult == sessionDenied):
		return sessionIsReset
	case failsClosed && strings.Contains(ps.connectTerminateFeatures.String(), "DENY of tunnels"):
		// A denied tunnel is reset even if its Service fails closed.
		return sessionMayDrain
	case failsClosed:
		return sessionContinues
	case freshResult == sessionDenied && kind == sessionKindPendingPOST:
		// The upstream already has the request, so it completes within the
		// drain time.
		return sessionContinues
	case !sameStages:
		return sessionMayDrain
	case freshResult == sessionDenied:
		return sessionIsReset
	}
	// The request is allowed, or only the routes have changed.
	return sessionContinues
}

// checkSessionsAfterPush checks the long-lived sessions to one Service, such as
// TCP connections and WebSockets, after a configuration push. Each session must
// have stayed open or ended as expected. The method then opens a session of
// each type that has none open, in preparation for the next push.
//
// The client c is connected to a newly started waypoint, whose behavior is the
// reference. The map existingClients holds one client per session type,
// connected to the waypoint that received the push.
func (ps *configPushSimulation) checkSessionsAfterPush(
	t *testing.T, service int, c *hboneClient, existingClients map[string]*hboneClient,
) {
	s := ps.services[service]
	for kind, open := range sessionOpenFuncsByKind {
		reference, freshResult := open(c, service)
		reference.closeIfOpen()
		if old := s.echoSessionsByKind[kind]; old != nil {
			want := ps.expectedSessionOutcome(kind, s, freshResult)
			ps.scenarioCoverageCounts[kind+" "+string(want)]++
			var err error
			switch want {
			case sessionContinues:
				err = old.echo()
			case sessionIsReset:
				err = old.waitForReset()
			case sessionMayDrain:
			}
			if err = errors.Join(err, ps.filterCalls.verifyNoFilterRanAgain(old)); err != nil {
				t.Errorf("service %d, open %s (want: %s): %v\nbefore %v\nnow    %v\nCONNECT %v",
					service, kind, want, err, s.prevConfigFeatures, s.configFeatures, ps.connectTerminateFeatures)
			}
			// Keep a session for the next push only if this one has not
			// affected it.
			unaffected := want == sessionContinues && freshResult == sessionAdmitted &&
				kind != sessionKindPendingPOST &&
				slices.Equal(s.prevConfigFeatures.namesOfFeaturesWithEffect(effectChangesAccessControl,
					effectRewritesHeaders),
					s.configFeatures.namesOfFeaturesWithEffect(effectChangesAccessControl, effectRewritesHeaders))
			if unaffected {
				continue
			}
			old.closeIfOpen()
		}
		got := s.openSession(kind, existingClients[kind], service)
		if (got == sessionAdmitted) != (freshResult == sessionAdmitted) {
			t.Errorf("service %d, new %s = %s, want a fresh waypoint's %s\nnow %v",
				service, kind, got, freshResult, s.configFeatures)
		}
	}
}

// openSession uses the client c to open a long-lived connection or request to
// the Service's echo server. The argument kind selects the type, such as "TCP".
// The session is stored in s.echoSessionsByKind. The result specifies whether
// the waypoint accepted the session.
func (s *serviceUnderTest) openSession(kind string, c *hboneClient, service int) sessionOpenResult {
	opened, result := sessionOpenFuncsByKind[kind](c, service)
	if s.echoSessionsByKind[kind] = opened; opened != nil {
		opened.initialListenerSettings = s.configFeatures
	}
	return result
}
