package trafficdiff

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/failurereason"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// This file has the rule by which a switch is kept or undone: no client's share of
// unsuccessful requests may clearly rise, the steady traffic must not stop
// altogether unless a canary lets it use another waypoint, and no request may fail for
// a reason that only gowaypoint has. The caller may add a rule with [Round.Veto].

const (
	// maxRounds and maxSeconds limit how far a watch is extended to gain evidence.
	maxRounds, maxSeconds = 20, 60
	// patientRounds is how long a watch waits for clients that call rarely.
	patientRounds = 5
	// minRequests is the least traffic that verifies a waypoint without streams.
	minRequests = 10
	// clearOdds is how much better a change must explain the counts than chance
	// does. It is multiplied by the number of flows, which each have a try
	// (the Bonferroni correction).
	clearOdds = 100
)

// A period is the sum of a sample's intervals. recent includes the traffic between
// them, and all also that before them. last has only the last round.
type period struct {
	all, recent, watched, last tallies
	rounds, seconds            float64
	steady                     bool // a request succeeded in every round
}

// extend returns s with next as another round.
func (s Sample) extend(next Sample) Sample {
	for i := 0; len(s) > 0 && i < len(next); i++ {
		next[i].round = s[len(s)-1].round + 1
	}
	return append(s, next...)
}

// without returns a copy of s that has watched no traffic to the hosts that match.
func (s Sample) without(match func(host string) bool) Sample {
	s = slices.Clone(s)
	for i := range s {
		s[i].tallies = maps.Clone(s[i].tallies)
		maps.DeleteFunc(s[i].tallies, func(id flowID, _ *tally) bool { return match(id.host) })
	}
	return s
}

// HasSuccess reports whether the replicas that a [Meter] has sampled in s have ever served a
// request or a connection.
func (s Sample) HasSuccess() bool { return s.sum().all.served() > 0 }

func (s Sample) sum() period {
	p := period{all: tallies{}, recent: tallies{}, watched: tallies{}, last: tallies{}}
	lengths := map[int]time.Duration{}
	served := map[int]bool{}
	for _, in := range s {
		p.all.add(in.earlier, 1).add(in.tallies, 1)
		p.watched.add(in.tallies, 1)
		p.recent.add(in.tallies, 1)
		if in.round > 0 {
			p.recent.add(in.earlier, 1)
		}
		if in.round == s[len(s)-1].round {
			p.last.add(in.tallies, 1)
		}
		if in.tallies.served() > 0 {
			served[in.round] = true
		}
		lengths[in.round] = max(lengths[in.round], in.Length)
		p.rounds = float64(in.round + 1)
	}
	for _, length := range lengths {
		p.seconds += length.Seconds()
	}
	p.steady = len(served) == len(lengths)
	return p
}

// served returns the number of successful requests and connections.
func (ts tallies) served() (n float64) {
	for id, t := range ts {
		if id.isTotal() {
			n += max(t.clients.good(), t.endpoints.good())
		}
	}
	return n
}

func (p *period) mayGrow() bool { return p.rounds < maxRounds && p.seconds < maxSeconds }

// contradictsTotals reports whether s needs another round, because requests fail at
// another rate than the totals say, or because their denials have not recurred. Only
// time tells rare denials from those that have ended.
func (s Sample) contradictsTotals() bool {
	p := s.sum()
	for id, t := range p.watched {
		all, recent := p.all[id], p.recent[id]
		r := record{all.clients, t.clients}
		if !t.complete {
			r = record{all.endpoints, t.endpoints}
		} else if all.grpc.total > 0 { // see tally.resolve
			r.all.bad += all.ambiguous.total
			r.watched.bad += t.ambiguous.total
		}
		unusual := r.watched.share() > minTolerance && r.isOutdated()
		denialsEnded := r.all.denied > 0 && recent.clients.denied+recent.endpoints.denied == 0
		ambiguousEnded := all.ambiguous.total > 0 && recent.ambiguous.total == 0
		ended := denialsEnded || ambiguousEnded || all.statusMissingIn(recent) != 0
		repeated := r.all.bad > 1
		if r.watched.good() > 0 && (unusual || (ended && repeated)) {
			return p.mayGrow()
		}
	}
	return false
}

// A finding is the result of the rule for one flow.
type finding struct {
	flow   flowID // the zero value if the finding is about all traffic
	text   string
	result result
	// mayAllow is true if the doubt is that denied requests are now allowed.
	mayAllow bool
	// pending is true if another round may change the result.
	pending bool
}

// A result says what a finding means for a switch.
type result string

const (
	// noResult is for something that was not checked, but gives no reason for doubt.
	noResult     result = ""
	resultPassed result = "passed"
	resultDoubt  result = "doubt"
	resultFailed result = "failed"
)

// doubtDenials records why the flow seems to have lost its denials.
func (f *finding) doubtDenials(format string, args ...any) {
	f.text = fmt.Sprintf("%s: %s; requests that were denied may now be allowed", f.flow, fmt.Sprintf(format, args...))
	f.mayAllow = true
}

// A comparison holds what the findings of all flows share.
type comparison struct {
	before, after period
	complete      bool
	threshold     float64 // the evidence that undoes a switch; see clearOdds
	hiddenDenials bool    // the old pods' policies denied more than the Services' flows show
	staying       period  // the part of before that cannot use another waypoint
}

// findings applies the rule to each client of each Service. complete is false
// while old pods still have a part of the traffic.
func (w *Watch) findings(complete bool) (all []finding) {
	c := comparison{before: w.Before.sum(), after: w.after.sum(), complete: complete}
	c.staying = c.before
	if w.IsShared != nil {
		c.staying = w.Before.without(w.IsShared).sum()
	}
	both := tallies{}.add(c.before.all, 1).add(c.after.all, 1)
	maps.DeleteFunc(both, func(_ flowID, t *tally) bool { return t.clients.total+t.endpoints.total+t.open == 0 })
	c.threshold = math.Log(clearOdds * float64(max(len(both), 1)))
	ids := slices.SortedFunc(maps.Keys(both), func(a, b flowID) int { return strings.Compare(a.String(), b.String()) })
	clients := map[flowID][]flowID{} // by their total
	denials := 0.0
	for _, id := range ids {
		if id.client != "" {
			clients[id.from("")] = append(clients[id.from("")], id)
		} else if id.isTotal() {
			denials += c.flow(id).recent.denied
		}
	}
	httpPolicies, tcpPolicies := flowID{kind: atPolicies}, flowID{kind: atPolicies, tcp: true}
	c.hiddenDenials = denials < c.before.recent.get(httpPolicies).endpoints.denied*(1-smallDrift)
	// Only the policies' own counters have the denials of a flow that is incomplete.
	isNeeded := map[flowID]bool{}
	for _, id := range ids {
		if id.isTotal() {
			all = append(all, c.judgeService(id, clients[id])...)
			if !c.isComplete(id) {
				isNeeded[flowID{kind: atPolicies, tcp: id.tcp}] = true
			}
		}
	}
	for _, id := range []flowID{httpPolicies, tcpPolicies} {
		if f := c.flow(id); isNeeded[id] && f.after.all.total > 0 && f.before.all.bad+f.after.all.bad > 0 {
			all = append(all, c.withUnseenDenials(c.compareOutcomes(f))...)
		}
	}
	// An Envoy that has had no request has no series either.
	if isNeeded[httpPolicies] && c.before.all.served() > 0 && c.after.all.served() > 0 {
		f := finding{text: "single clients and responses with 4xx, because Envoy lacks the metric istio_requests_total"}
		if w.FiltersDeny { // Istio turns off the counters of such filters
			f.result = resultDoubt
			f.text = "requests that JWT validation or an extension denied may now be allowed: Envoy lacks the metric istio_requests_total, which counts them"
		}
		all = append(all, f)
	}
	return append(all, c.judgeVolume(ids)...)
}

// isComplete reports whether both proxies show what the clients of a flow received.
func (c *comparison) isComplete(id flowID) bool {
	lacks := func(t *tally) bool { return t != nil && !t.complete }
	return !lacks(c.before.all[id]) && !lacks(c.after.all[id]) && id.kind != atPolicies
}

// flow returns the requests of a flow that both proxies can count.
func (c *comparison) flow(id flowID) *flow {
	read := func(ts, other tallies) count {
		if !c.isComplete(id) {
			return ts.get(id).endpoints
		}
		return ts.get(id).resolve(other.get(id))
	}
	f := &flow{
		id:     id,
		before: record{read(c.before.all, c.after.all), read(c.before.watched, c.after.all)},
		after:  record{read(c.after.all, c.before.all), read(c.after.watched, c.before.all)},
		recent: read(c.before.recent, c.after.all),
	}
	f.expected.add(f.before.watched, c.after.seconds/max(c.before.seconds, 1e-9))
	return f
}

// judgeService returns the findings for the clients of a Service and for their sum,
// which shows failures that are spread over many small clients.
func (c *comparison) judgeService(id flowID, clients []flowID) (all []finding) {
	sum := c.flow(id)
	var before, after, usualFailures float64
	for _, client := range clients {
		f := c.flow(client)
		before += f.before.all.total
		after += f.after.all.total
		usualFailures += f.after.all.total * cmp.Or(f.before.usual(), f.after.all).share()
		all = append(all, c.withUnseenDenials(c.judge(f))...)
	}
	lacksClients := (before == 0 && sum.before.all.total > 0) || (after == 0 && sum.after.all.total > 0)
	if !c.isComplete(id) || lacksClients {
		return c.withUnseenDenials(c.judge(sum)) // only one of the proxies names the clients
	}
	sum.mix = usualFailures / max(sum.after.all.total, 1)
	total := c.judge(sum)
	doubted := slices.ContainsFunc(all, func(f finding) bool {
		return f.result == resultDoubt || f.result == resultFailed
	})
	switch {
	case len(clients) == 0, total.result == resultFailed, before < sum.before.all.total, after < sum.after.all.total:
	case doubted, sum.after.all.total == 0 && total.result == noResult:
		return all
	case sum.after.all.total > 0:
		// The sum has changed at most because some clients call more than before.
		total.result = resultPassed
		total.pending = false
		total.text = fmt.Sprintf("%s: %s unsuccessful before, %s after", id, sum.before.usual(), sum.after.all)
	}
	return append(all, total)
}

// withUnseenDenials returns out and, if it has passed, a finding for any denials that
// it does not cover.
func (c *comparison) withUnseenDenials(out finding) []finding {
	f, was, is := c.flow(out.flow), c.before.all.get(out.flow), c.after.all.get(out.flow)
	var unseen finding
	switch {
	case out.result != resultPassed:
		return []finding{out}
	case f.before.all.denied > 0 && f.after.all.denied == 0, c.isComplete(f.id) && was.statusMissingIn(is) != 0:
		unseen.text = f.id.String() + ": its earlier denials did not recur shortly before or after the switch"
	case c.mayHideGRPCDenials(f.id):
		unseen.text = f.id.String() + ": any denied gRPC calls, which Envoy counts like its successful HTTP requests"
	default:
		return []finding{out}
	}
	return []finding{out, unseen}
}

// mayHideGRPCDenials reports whether a flow has successful HTTP requests and
// gRPC calls, and none of the denied calls that Envoy would count among the former.
func (c *comparison) mayHideGRPCDenials(id flowID) bool {
	was, is := c.before.all.get(id), c.after.all.get(id)
	return was.ambiguous.total > 0 && is.grpc.denied == 0 && is.grpc.good() > 0 && is.clients.good() > is.grpc.good()
}

// lostGRPCDenials reports whether such a flow seems to have had denied calls: its share
// of successful calls has risen, or Envoy's policies denied more than the flows show.
func (c *comparison) lostGRPCDenials(id flowID) bool {
	if !c.mayHideGRPCDenials(id) {
		return false
	}
	calls := func(t *tally) count { return count{total: t.clients.total, bad: t.grpc.good()} }
	was, is := calls(c.before.recent.get(id)), calls(c.after.all.get(id))
	rose := was.share() < is.share()*(1-smallDrift) && shareEvidence(was, is) > someEvidence
	return rose || c.hiddenDenials
}

// fell reports whether a count is clearly lower after the switch, for its time.
func (c *comparison) fell(before, after float64) bool {
	return c.complete && after*c.before.seconds < before*c.after.seconds &&
		rateEvidence(before, after, c.before.seconds, c.after.seconds) > c.threshold
}

func (c *comparison) judge(f *flow) finding {
	out := finding{flow: f.id, result: resultDoubt, pending: true}
	// Requests can fail where f does not count them: without a route, or in
	// gowaypoint itself if Envoy's counters have no counterpart for that.
	other := c.flow(flowID{kind: toOthers, client: f.id.client})
	diverted := other.after.watched.bad - 2*other.expected.bad
	uncounted := 0.0
	after := c.after.watched.of(f.id)
	if after.complete && !c.isComplete(f.id) {
		uncounted = after.clients.bad - after.endpoints.bad - after.denied
		diverted = min(uncounted, after.clients.total-after.endpoints.total-after.denied)
	}
	missing := f.expected.total - f.after.watched.total
	wasOpen, isOpen := c.before.last.of(f.id).open, c.after.last.of(f.id).open
	if f.after.all.total > 0 {
		out = c.compareOutcomes(f)
	}
	isQuiet := f.after.all.bad == 0 && f.after.all.total < enoughRequests
	hasOnlyStreams := wasOpen > 0 && isOpen > 0 && isQuiet && missing < f.expected.total/2+1
	switch {
	case out.result == resultFailed:
	case c.fell(f.before.watched.total, f.after.watched.total) && diverted >= missing/2:
		out = finding{flow: f.id, result: resultFailed, pending: out.pending}
		out.text = fmt.Sprintf("%s: %s unsuccessful before, but %.0f failed in the waypoint after, and %.0f%% fewer reached its endpoints",
			f.id, f.before.usual(), diverted, 100*missing/f.expected.total)
	case uncounted > after.clients.total*minTolerance:
		out = finding{flow: f.id, result: resultDoubt}
		out.text = fmt.Sprintf("%s: %s unsuccessful after; without Istio's metrics, Envoy does not show whether %.0f of them failed before",
			f.id, after.clients, uncounted)
		out.pending = missing > f.expected.total*targetLoss/2
	case f.after.all.total > 0 && out.result == resultDoubt:
	case hasOnlyStreams:
		out = finding{flow: f.id, result: resultPassed}
		out.text = fmt.Sprintf("%s: %.0f open streams or connections before, %.0f after", f.id, wasOpen, isOpen)
	case f.after.all.total > 0:
	case f.before.watched.total > 1 || wasOpen > 0:
		out.text = f.id.String() + ": not checked, because its traffic has paused or stopped since the switch"
	default:
		out.result = noResult
		out.text = f.id.String() + ": no request since the switch"
		out.pending = f.before.watched.total > 0 || (f.before.all.total > 1 && c.after.rounds < patientRounds)
	}
	return out
}

// judgeVolume returns the findings about missing traffic.
func (c *comparison) judgeVolume(ids []flowID) (all []finding) {
	var requests, streams float64
	hasRareClient := false
	for _, id := range ids {
		f := c.flow(id)
		if id.isTotal() {
			requests += f.after.all.total
			wasOpen, isOpen := c.before.last.of(id).open, c.after.last.of(id).open
			streams += min(wasOpen, isOpen)
			left := f.after.watched.total / f.expected.total
			if f.after.all.total > 0 && left < 0.5 && c.fell(f.before.watched.total, f.after.watched.total) {
				part := finding{flow: id, text: fmt.Sprintf("%s: %.0f%% of its traffic has paused or stopped", id, 100*(1-left))}
				part.pending = c.after.rounds < patientRounds
				if isOpen > 2*wasOpen+minRequests {
					part.result = resultDoubt
					part.text += fmt.Sprintf(", and %.0f requests have not ended", isOpen)
				}
				all = append(all, part)
			}
		}
		hasRareClient = hasRareClient || (f.before.all.good() > 1 && f.expected.good() < someEvidence)
	}
	out := finding{result: resultDoubt, pending: true}
	switch served := c.staying.watched.served(); {
	case c.staying.steady && c.after.watched.served() == 0 && c.fell(served, 0):
		out.text = fmt.Sprintf("all traffic stopped: %.0f requests or connections in %.0fs before, but 0 succeeded in %.0fs after",
			served, c.before.seconds, c.after.seconds)
		// A rare client may yet show that the others have only paused.
		if !hasRareClient || c.after.rounds > 2 {
			out.result = resultFailed
			out.pending = false
		}
	case requests >= minRequests || streams > 0:
		return all
	case requests == 0:
		out.text = fmt.Sprintf("no request or connection was seen in %.0fs", c.after.seconds)
		if served < c.before.watched.served() {
			out.text += "; the clients may have reconnected to the other waypoint of their canary"
		}
		out.pending = false
	default:
		out.text = fmt.Sprintf("too little evidence: fewer than %d requests or connections in %.0fs", minRequests, c.after.seconds)
	}
	return append(all, out)
}

// newFailure returns an error if a request has failed for a reason that only
// gowaypoint has, and that the old pods did not have.
func (w *Watch) newFailure() error {
	for i := range w.after {
		for _, f := range w.after[i].Last.FailureCounts {
			if failsOnlyInGowaypoint(&f) && !w.Before.hasRecent(&f) && w.after.Share(&f) > 0 {
				text := fmt.Sprintf("requests fail with %s: %s\n%s", f.Cause, f.Reason, f.TroubleshootingHint)
				return &RegressionError{text: text}
			}
		}
	}
	return nil
}

func failsOnlyInGowaypoint(f *diagnosis.FailureCount) bool {
	switch f.Cause {
	case failures.RefusedConfig, failures.Overload:
		return true
	case failures.FilterFailed:
		return !failurereason.IsFromExternalProcessor(f.Reason)
	case failures.BadRequest, failures.BadAnswer:
		return failurereason.IsToleratedByEnvoy(f.Reason)
	}
	return false
}

// hasRecent reports whether requests to f's Service had failed with f's cause
// shortly before the end of s.
func (s Sample) hasRecent(f *diagnosis.FailureCount) bool {
	return slices.ContainsFunc(s, func(in Interval) bool {
		return slices.ContainsFunc(in.Last.FailureCounts, func(g diagnosis.FailureCount) bool {
			return g.Service == f.Service && g.Cause == f.Cause && in.Last.TakenAt.Sub(g.LastFailureAt) <= RecentTime
		})
	})
}

// example describes a failure or a denial of a request of a flow during
// s. It returns "" if there is none with a known cause.
func (s Sample) example(id flowID) string {
	isFor := func(host string) bool { return id.kind == toService && id.host == host }
	for i := range s {
		for _, f := range s[i].Last.FailureCounts {
			if isFor(cmp.Or(f.Backend, f.Service)) && f.Cause != failures.Unknown && s.Share(&f) > 0 {
				return fmt.Sprintf(" (%s: %s)", f.Cause, f.Reason)
			}
		}
		for _, d := range s[i].Last.Denials {
			p, _ := istioname.ParsePrincipal(d.Client)
			source := p.Namespace + "/" + p.ServiceAccount
			if id.kind == atPolicies {
				return " (" + d.Service + " from " + source + ": " + d.Reason + ")"
			}
			if isFor(d.Service) && cmp.Or(id.client, source) == source {
				return " (" + d.Reason + ")"
			}
		}
	}
	return ""
}

// isPending reports whether another round may change a finding.
func (w *Watch) isPending() bool {
	after := w.after.sum()
	all := w.findings(true)
	isTooShort := after.rounds < float64(w.MinRounds)
	mayChange := isTooShort || slices.ContainsFunc(all, func(f finding) bool { return f.pending })
	return after.mayGrow() && mayChange &&
		!slices.ContainsFunc(all, func(f finding) bool { return f.result == resultFailed }) // as in a revert
}

// summarize returns a line for each Service that passed, and for each flow that is
// in doubt or was not checked.
func (w *Watch) summarize() (passed, doubts, unchecked []string) {
	for _, f := range w.findings(true) {
		switch f.result {
		case resultPassed:
			if f.flow.client == "" {
				passed = append(passed, f.text)
			}
		case noResult:
			unchecked = append(unchecked, f.text)
		default:
			if !f.mayAllow { // a remaining denial does not explain that
				f.text += w.after.example(f.flow)
			}
			doubts = append(doubts, f.text)
		}
	}
	return passed, doubts, unchecked
}
