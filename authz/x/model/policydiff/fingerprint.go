package policydiff

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// A fingerprint is equal for paths on which every request gets the same decision, unless
// one of their policies was edited.
type fingerprint struct {
	proxies  string // with their routes and settings
	policies string // the names of those that each proxy enforces
}

// joinFingerprints returns the fingerprint of a sequence.
func joinFingerprints(all []fingerprint) fingerprint {
	var proxies, policies strings.Builder
	for _, f := range all {
		proxies.WriteString(f.proxies)
		proxies.WriteByte(0)
		policies.WriteString(f.policies)
		policies.WriteByte(0)
	}
	return fingerprint{proxies.String(), policies.String()}
}

// shortestPeriod returns the shortest prefix of all that yields all when it is repeated.
func shortestPeriod(all []fingerprint) []fingerprint {
	for n := 1; n < len(all); n++ {
		if len(all)%n == 0 && slices.Equal(all[n:], all[:len(all)-n]) {
			return all[:n]
		}
	}
	return all
}

// DestinationPolicyFingerprint returns a cache key for the result of [Compare]
// on before and after. When comparing many Services or workloads, call Compare
// only once per key.
//
// The result same is true if there is no need to call Compare at all, because
// the same proxies enforce the same, unchanged policies before and after. The
// callback isPolicyChanged receives a policy's "namespace/name" and must report
// whether that policy was edited.
func DestinationPolicyFingerprint(
	before, after PolicyRevision, o Options, isPolicyChanged func(policy string) bool,
) (key string, same bool, err error) {
	evaluators, err := newEvaluators(before, after, &o)
	if err != nil {
		return "", false, err
	}
	key, same = fingerprintOfEdit(evaluators.Before, evaluators.After, &o, isPolicyChanged)
	return key, same, nil
}

func newEvaluators(before, after PolicyRevision, o *Options) (evaluators Pair[*evaluator], err error) {
	if evaluators.Before, err = newRevisionEvaluator(before, o); err == nil {
		evaluators.After, err = newRevisionEvaluator(after, o)
	}
	return evaluators, err
}

// fingerprintOfEdit implements [DestinationPolicyFingerprint].
func fingerprintOfEdit(old, current *evaluator, o *Options, isPolicyChanged func(string) bool) (key string, same bool) {
	isChanged := func(p istio.Policy) bool { return isPolicyChanged(nameOf(&p).String()) }
	same = old.fingerprint == current.fingerprint && !current.seesAccountChanges(o) &&
		!slices.ContainsFunc(current.enforcedPolicies, isChanged)
	both := joinFingerprints([]fingerprint{old.fingerprint, current.fingerprint})
	triesReadings := o.TryReadings && current.mayRunGowaypoint()
	searches := fmt.Sprint(triesReadings)
	digest := sha256.Sum256([]byte(both.proxies + both.policies + searches))
	return hex.EncodeToString(digest[:]), same
}

// fingerprintOfProxies is equal for cases that have the same proxies with the same rules.
func fingerprintOfProxies(c *proxypath.Case) string {
	key := c.Gate.Key()
	for i := range c.Proxies {
		key += ";" + c.Proxies[i].String()
	}
	return key
}

// fingerprintOfCases is like fingerprintOfProxies, but also covers conditions and backends.
func fingerprintOfCases(cases []proxypath.Case) string {
	var b strings.Builder
	for _, c := range cases {
		fmt.Fprintf(&b, "%d %q %q %d %q\n", c.When, c.AppliesWhenText, c.Backend, c.BackendPort, fingerprintOfProxies(&c))
	}
	return b.String()
}
