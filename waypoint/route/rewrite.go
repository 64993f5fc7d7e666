package route

import (
	"cmp"
	"net/http"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// ApplyRequest modifies the request h before it is sent upstream. In Envoy's
// order, it adds and removes headers, rewrites the host, and rewrites the path.
// A value such as %REQ(:PATH)% therefore sees the original path.
//
// choice is the cluster that [Forward.PickCluster] has selected, or nil.
// %OPERATOR% values are read from the telemetry record rec, whose
// RequestHeaders should be h. Call ApplyRequest once per request, not once per
// attempt.
func (r *Route) ApplyRequest(h *message.Head, choice *WeightedCluster, rec *telemetry.Record) {
	h.Fields.JoinRepeated(header.RequestHeaders)
	if choice != nil {
		choice.RequestHeaders.applyToRequest(h, rec)
		if choice.HostRewrite != "" {
			// In Envoy, this rewrite adds neither x-envoy-original-host nor
			// x-forwarded-host.
			h.Authority = choice.HostRewrite
		}
	}
	for _, l := range r.headerSettingsInApplyOrder() {
		l.RequestHeaders.applyToRequest(h, rec)
	}
	if r.Forward != nil {
		r.Forward.rewriteHost(h, rec, r.VirtualHost.Config.AddOriginalHeaders)
		r.Forward.rewritePath(h, rec, r.VirtualHost.Config.AddOriginalHeaders)
	}
}

// ApplyResponse adds and removes the response headers that the route
// configures. h holds the headers of an upstream response, a redirect or a
// direct response. %OPERATOR% values are read from the telemetry record rec,
// except that %RESP(...)% and %RESPONSE_CODE% are read from h.
func (r *Route) ApplyResponse(h *message.Head, choice *WeightedCluster, rec *telemetry.Record) {
	if rec != nil {
		headers, code := rec.ResponseHeaders, rec.ResponseCode
		rec.ResponseHeaders = h
		rec.ResponseCode = h.Status
		defer func() {
			rec.ResponseHeaders = headers
			rec.ResponseCode = code
		}()
	}
	if choice != nil {
		choice.ResponseHeaders.applyToResponse(h, rec)
	}
	for _, l := range r.headerSettingsInApplyOrder() {
		l.ResponseHeaders.applyToResponse(h, rec)
	}
}

// headerSettingsInApplyOrder returns the header settings of the route, its
// virtual host and its route configuration, in the order in which they are
// applied. The last one takes precedence.
func (r *Route) headerSettingsInApplyOrder() [3]*Scope {
	l := r.settingsBySpecificity()
	if r.VirtualHost.Config.MostSpecificHeaderMutationsWins {
		l[0], l[2] = l[2], l[0]
	}
	return l
}

func (f *Forward) rewriteHost(h *message.Head, rec *telemetry.Record, keepOriginal bool) {
	host := f.HostRewrite
	switch {
	case host != "":
	case f.HostRewriteHeader != "":
		host, _ = h.Get(f.HostRewriteHeader)
	case f.HostPathRegex != nil:
		host = f.HostPathRegex.replace(trimQuery(h.Path))
	case f.HostFormat != nil:
		host, _ = f.HostFormat.Value(rec)
	}
	if host == "" || !isSafeHeaderValue(host) {
		return
	}
	if f.AppendXFH && h.Authority != "" {
		appendForwardedHost(&h.Fields, h.Authority)
	}
	if keepOriginal {
		h.Fields.Set(header.XEnvoyOriginalHost, h.Authority)
	}
	h.Authority = host
}

// appendForwardedHost appends host to x-forwarded-host, unless it is already
// the last entry.
func appendForwardedHost(f *header.Fields, host string) {
	list := f.Value(header.XForwardedHost)
	if list == "" {
		f.Set(header.XForwardedHost, host)
		return
	}
	if last := list[strings.LastIndexByte(list, ',')+1:]; strings.TrimSpace(last) != host {
		f.Set(header.XForwardedHost, list+","+host)
	}
}

func (f *Forward) rewritePath(h *message.Head, rec *telemetry.Record, keepOriginal bool) {
	path, ok := "", false
	if f.PathFormat != nil {
		path, ok = applyPathFormat(h.Path, f.PathFormat, rec)
	} else {
		path, ok = applyPathRewrite(h.Path, f.PrefixRewrite, f.pathMatchToRewrite, f.RegexRewrite)
	}
	if !ok {
		return
	}
	if keepOriginal {
		h.Fields.Set(header.XEnvoyOriginalPath, h.Path)
		if rec != nil {
			rec.OriginalPathFromClient = false
		}
	}
	h.Path = path
}

// PrefixRewrite implements [filter.PrefixRewriter]. r may be nil.
func (r *Route) PrefixRewrite(path string) authz.PrefixRewrite {
	if r == nil || r.Forward == nil {
		return authz.PrefixRewrite{}
	}
	switch f := r.Forward; {
	case f.RegexRewrite != nil:
		return f.RegexRewrite.forPolicies.Rewrite(path)
	case f.PrefixRewrite != "":
		if matched, ok := f.pathMatchToRewrite.matchedPrefixLen(path); ok {
			return xdsmatch.NewPrefixRewrite(path[:matched], f.PrefixRewrite, path[matched:])
		}
	}
	return authz.PrefixRewrite{}
}

// MatchesByPathAlone reports whether r has no condition on headers or the query, and
// compares the path literally.
func (r *Route) MatchesByPathAlone() bool {
	m := &r.Match
	return m.Kind != PathRegex && !m.IgnoreCase && len(m.Headers) == 0 && len(m.Query) == 0
}

// applyPathRewrite returns path after a prefix_rewrite or regex_rewrite. It
// returns false if no rewrite applies or, as in Envoy, if the result is empty.
func applyPathRewrite(path, prefix string, match *Match, re *RegexRewrite) (string, bool) {
	if path == "" || (prefix == "" && re == nil) {
		return "", false
	}
	if re != nil {
		whole := len(trimQuery(path))
		path = re.replace(path[:whole]) + path[whole:]
	} else if matched, ok := match.matchedPrefixLen(path); ok {
		path = prefix + path[matched:]
	} else {
		return "", false
	}
	// A VirtualService cannot rewrite a prefix to "", so people use a space.
	// Envoy sends it, and most servers skip it in the request line.
	return ensureLeadingSlash(strings.TrimLeft(path, " ")), path != ""
}

// applyPathFormat returns a new request path, made by expanding the format
// string f with the request attributes in rec. The query of the original path
// is appended. It returns false if path is empty, or if the expanded value is
// empty or contains a space or a character that is unsafe in a header.
func applyPathFormat(path string, f *format.Format, rec *telemetry.Record) (string, bool) {
	v, _ := f.Value(rec)
	if path == "" || v == "" || !isSafeHeaderValue(v) || strings.Contains(v, " ") {
		return "", false
	}
	return ensureLeadingSlash(v + path[len(trimQuery(path)):]), true
}

// ensureLeadingSlash prepends "/" to path if it lacks one, because backends
// disagree on how to read "GET foo". Envoy sends such a path unchanged.
func ensureLeadingSlash(path string) string {
	if strings.HasPrefix(path, "/") {
		return path
	}
	return "/" + path
}

func (r *RegexRewrite) replace(s string) string { return r.Pattern.ReplaceAllString(s, r.Substitution) }

// Location returns the absolute URL to redirect the request h to. Components
// that the redirect does not specify are taken from the request. As in Envoy,
// the request's port is dropped if the redirect specifies a port, or if it is
// the default port of a scheme that is being changed. The query is kept unless
// strip_query is set or path_redirect has its own.
func (r *Redirect) Location(h *message.Head) string {
	oldScheme := cmp.Or(h.Scheme, "http")
	scheme := cmp.Or(r.Scheme, oldScheme)
	if r.HTTPS {
		scheme = "https"
	}
	host := cmp.Or(r.Host, r.locationHost(h.Authority, oldScheme, scheme))
	if r.Port != 0 {
		host += ":" + strconv.FormatUint(uint64(r.Port), 10)
	}
	return scheme + "://" + host + r.locationPath(h.Path)
}

func (r *Redirect) locationHost(host, oldScheme, scheme string) string {
	i := portColonIndex(host)
	if i < 0 {
		return host
	}
	port := host[i:]
	isDefaultPort := (oldScheme == "https" && port == ":443") || (oldScheme == "http" && port == ":80")
	if r.Port != 0 || (oldScheme != scheme && isDefaultPort) {
		return host[:i]
	}
	return host
}

func (r *Redirect) locationPath(path string) string {
	ownQuery := false
	if r.Path != "" {
		ownQuery = strings.Contains(r.Path, "?")
		_, query, ok := strings.Cut(path, "?")
		path = r.Path
		if ok && !ownQuery {
			path += "?" + query
		}
	} else if p, ok := applyPathRewrite(path, r.PrefixRewrite, r.pathMatchToRewrite, r.RegexRewrite); ok {
		path = p
	}
	path = ensureLeadingSlash(path)
	if r.StripQuery && !ownQuery {
		path, _, _ = strings.Cut(path, "?")
	}
	return path
}

// Location returns the default Location header for a direct response with
// status 201 or 3xx. As in Envoy, it is the URL of the request h. It returns ""
// for other statuses.
func (d *DirectResponse) Location(h *message.Head) string {
	if h.Path == "" || (d.Status != http.StatusCreated && d.Status/100 != 3) {
		return ""
	}
	return (&Redirect{}).Location(h)
}
