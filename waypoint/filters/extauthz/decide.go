package extauthz

import (
	"cmp"
	"errors"
	"maps"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// The details of answers.
const (
	detailsDenied  = "ext_authz_denied"
	detailsError   = "ext_authz_error"
	detailsInvalid = "ext_authz_invalid"
)

// Request asks the service.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	here, _ := x.PerRoute(f.Name()).(*perRoute)
	if here != nil && here.disabled {
		return filter.Continue
	}
	if enabled := f.enabled.Hits(); !enabled || f.when != nil && !f.when.Match(x.Metadata.Get) {
		f.count.disabled.Inc()
		if f.denyIfNot {
			return f.refuse(x, f.errorStatus, detailsError, "the filter is disabled and deny_at_disable is set")
		}
		return filter.Continue
	}
	if r := x.Record; r.Wanted&telemetry.WantPolicyTime != 0 {
		if r.Timing.PolicyStart == 0 {
			r.Timing.PolicyStart = telemetry.At(time.Since(r.Start))
		}
		defer func() { r.Timing.PolicyEnd = telemetry.At(time.Since(r.Start)) }()
	}
	return f.ask(x, here)
}

func (f *httpFilter) ask(x *filter.Exchange, here *perRoute) filter.Action {
	q := question{service: f.service}
	settings := f.body
	if here != nil {
		q.service = cmp.Or(here.service, q.service)
		if here.body != nil {
			settings = *here.body
		}
		if here.noBody {
			settings.limit = 0
		}
	}
	r, to := x.Route()
	if r, _ := r.(*route.Route); r != nil {
		q.ofRoute = r.Metadata
	}
	if settings.limit > 0 && x.Request.Upgrade == "" && x.Request.Method != http.MethodConnect {
		tooLong, err := q.readBody(x, settings)
		switch {
		case err != nil:
			return filter.Abandon
		case tooLong: // failure_mode_allow does not help, in Envoy neither
			reply := callout.TooLong(strconv.Itoa(settings.limit))
			reply.Cause = failures.AuthorizationLimit
			return x.Reply(reply)
		}
	}
	q.extensions = f.extensions(x, here)
	began := time.Now()
	a, err := q.service.check(x, f, &q)
	if errors.Is(err, callout.ErrGone) {
		return filter.Abandon
	}
	f.note(q.service.name(), err)
	if err != nil {
		a = &answer{outcome: failed, why: err.Error()}
	}
	return f.obey(x, a, to, time.Since(began))
}

// extensions merges context_extensions: what is more specific wins.
func (f *httpFilter) extensions(x *filter.Exchange, here *perRoute) map[string]string {
	if here == nil {
		return nil
	}
	out := map[string]string{}
	for _, c := range route.ConfigsOf(x, f.Name()) {
		if p, ok := c.(*perRoute); ok {
			maps.Copy(out, p.extensions)
		}
	}
	return out
}

// obey does what the service says.
func (f *httpFilter) obey(x *filter.Exchange, a *answer, to string, took time.Duration) filter.Action {
	if a.unknownAction && f.strict {
		return f.invalid(x, to, "a header has an unknown append_action")
	}
	f.keepMetadata(x, a, took)
	if f.shadow && a.outcome != allowed {
		return f.foresee(x, a, to)
	}
	switch a.outcome {
	case allowed:
		if err := f.change(x, a); err != nil {
			return f.invalid(x, to, err.Error())
		}
		f.count.inc("ok", to)
		f.tell(x, true, "allowed by the authorization service")
		if f.shadow {
			f.leave(x, shadowDecision{Result: "OK", Status: http.StatusOK})
		}
		if len(a.response) > 0 {
			x.SetLocal(f, a.response)
		}
		return filter.Continue
	case denied:
		f.count.inc("denied", to)
		if err := f.validate("header", a.reply); err != nil {
			return f.invalid(x, to, err.Error())
		}
		body := a.body
		if f.longestBody > 0 && len(body) > f.longestBody {
			body = body[:f.longestBody]
		}
		status := statusOr(a.status, http.StatusForbidden)
		f.tell(x, false, whyDenied(status))
		return x.Reply(filter.Reply{Status: status, Body: body, Details: detailsDenied, Flag: telemetry.FlagUnauthorizedExternalService, Headers: a.replyHeaders()})
	}
	f.count.inc("error", to)
	if f.failOpen {
		f.count.inc("failure_mode_allowed", to)
		if f.tellFailure {
			x.Request.Fields.Append("x-envoy-auth-failure-mode-allowed", "true")
		}
		f.tell(x, true, "the authorization service failed, and failure_mode_allow is set: "+a.why)
		return filter.Continue
	}
	if err := f.validate("header", a.reply); err != nil {
		return f.invalid(x, to, err.Error())
	}
	f.tell(x, false, whyFailed+a.why)
	return x.Reply(filter.Reply{Status: statusOr(a.status, f.errorStatus), Body: a.body, Details: detailsError,
		Flag: telemetry.FlagUnauthorizedExternalService, Headers: a.replyHeaders(), Cause: failures.AuthorizationService, Why: a.why})
}

// invalid answers for a service whose answer cannot be obeyed.
func (f *httpFilter) invalid(x *filter.Exchange, to, why string) filter.Action {
	f.count.inc("invalid", to)
	return f.refuse(x, http.StatusInternalServerError, detailsInvalid, "invalid response from the authorization service: "+why)
}

// refuse answers for a request that may not pass whatever the service says of it, with shadow_mode neither.
func (f *httpFilter) refuse(x *filter.Exchange, status int, details, why string) filter.Action {
	f.tellOf(x, false, false, why)
	return x.Reply(filter.Reply{Status: status, Details: details, Flag: telemetry.FlagUnauthorizedExternalService,
		Cause: failures.AuthorizationService, Why: why})
}

// keepMetadata takes over the metadata that the service sends; of a request that may pass it also says how long the service took.
func (f *httpFilter) keepMetadata(x *filter.Exchange, a *answer, took time.Duration) {
	if len(a.metadata.GetFields()) == 0 {
		return
	}
	if f.keepNoData {
		f.count.inc("ignored_dynamic_metadata", "")
		return
	}
	x.Metadata.Merge(namespace, a.metadata)
	if a.outcome == allowed {
		x.Metadata.Set(namespace, "ext_authz_duration", structpb.NewNumberValue(float64(took.Milliseconds())))
	}
}

const whyFailed = "the authorization service failed: "

func whyDenied(status int) string {
	return "denied by the authorization service with status " + strconv.Itoa(status)
}

// tell writes down what came of the question.
func (f *httpFilter) tell(x *filter.Exchange, allowed bool, why string) {
	f.tellOf(x, allowed, f.shadow, why)
}

func (f *httpFilter) tellOf(x *filter.Exchange, allowed, dryRun bool, why string) {
	policy := f.policy(&x.Metadata)
	r := f.verdict(policy, allowed, dryRun)
	if allowed && x.Record.Wanted&telemetry.WantReasons == 0 {
		why = ""
	} else {
		why = r.Reason() + ": " + why
	}
	f.Denials.Tell(x, r, why)
	if !dryRun {
		x.Record.Policy = policy
	}
}

// Response changes the response's head as the service said when it let the request pass.
func (f *httpFilter) Response(x *filter.Exchange) {
	if list, ok := x.Local(f).([]mutation); ok {
		for i := range list {
			list[i].apply(&x.Response.Fields)
		}
	}
}
