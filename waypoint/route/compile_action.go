package route

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"
)

// defaultTimeout is Envoy's default route timeout. istiod always sends a
// timeout, usually 0s.
const defaultTimeout = 15 * time.Second

// compileRouteAction compiles the RouteAction of a route, given the route's
// match m and its virtual host v.
func (c *compiler) compileRouteAction(
	a *routev3.RouteAction, path string, m *Match, v *routev3.VirtualHost,
) (f *Forward, err error) {
	f = &Forward{
		NotFoundStatus:     503,
		Timeout:            xdsvalue.Timeout(a.GetTimeout(), defaultTimeout),
		PrefixRewrite:      a.GetPrefixRewrite(),
		pathMatchToRewrite: m,
		AppendXFH:          a.GetAppendXForwardedHost(),
	}
	switch a.GetClusterNotFoundResponseCode() {
	case routev3.RouteAction_NOT_FOUND:
		f.NotFoundStatus = 404
	case routev3.RouteAction_INTERNAL_SERVER_ERROR:
		f.NotFoundStatus = 500
	}
	switch to := a.GetClusterSpecifier().(type) {
	case *routev3.RouteAction_Cluster:
		f.Clusters = []WeightedCluster{{Name: to.Cluster, Weight: 1}}
		f.TotalWeight = 1
	case *routev3.RouteAction_ClusterHeader:
		f.ClusterHeader = strings.ToLower(to.ClusterHeader)
	case *routev3.RouteAction_WeightedClusters:
		if err = c.compileWeightedClusters(f, to.WeightedClusters, path+".weighted_clusters"); err != nil {
			return nil, wrapFieldError("weighted_clusters", err)
		}
	default: // checkFields has failed the route
	}
	if err = c.compileRewrites(f, a, path); err != nil {
		return nil, err
	}
	c.compileTimeouts(f, a, path)
	if err = f.compileUpgrades(a.GetUpgradeConfigs()); err != nil {
		return nil, err
	}
	policy, where := a.GetRetryPolicy(), path+".retry_policy"
	if policy == nil {
		policy = v.GetRetryPolicy()
		where = "the virtual host's retry_policy"
	}
	if f.Retry, err = c.compileRetry(policy, where); err != nil {
		return nil, wrapFieldError("retry_policy", err)
	}
	if f.Mirrors, err = c.compileMirrors(a, path, v); err != nil {
		return nil, err
	}
	if f.HashPolicies, err = c.compileHashPolicies(path, a.GetHashPolicy()); err != nil {
		return nil, err
	}
	f.IncludeHostLimits = a.GetIncludeVhRateLimits().GetValue()
	f.RateLimits, err = c.compileRateLimits(path, a.GetRateLimits())
	return f, c.failUnsupported(path, err)
}

func (c *compiler) compileWeightedClusters(f *Forward, w *routev3.WeightedCluster, path string) error {
	var sum uint64
	for i, wc := range w.GetClusters() {
		fieldPath := indexedField("clusters", i)
		if wc.GetWeight() == nil {
			return fmt.Errorf("%s %q: weight is missing", fieldPath, wc.GetName())
		}
		if (wc.GetName() == "") == (wc.GetClusterHeader() == "") {
			return fmt.Errorf("%s: exactly one of name and cluster_header must be set", fieldPath)
		}
		out := WeightedCluster{
			Name:        wc.GetName(),
			Weight:      wc.GetWeight().GetValue(),
			HostRewrite: wc.GetHostRewriteLiteral(),
		}
		sum += uint64(out.Weight)
		err := c.compileSettings(&out.Scope, path+"."+fieldPath, wc.GetRequestHeadersToAdd(),
			wc.GetRequestHeadersToRemove(),
			wc.GetResponseHeadersToAdd(), wc.GetResponseHeadersToRemove(), wc.GetTypedPerFilterConfig())
		if err != nil {
			return wrapFieldError(fieldPath, err)
		}
		f.Clusters = append(f.Clusters, out)
	}
	switch {
	case sum == 0:
		return errors.New("the sum of the weights must be greater than 0")
	case sum > 1<<32-1:
		return fmt.Errorf("the sum of the weights is %d; it must fit in 32 bits", sum)
	}
	f.TotalWeight = uint32(sum)
	return nil
}

func (c *compiler) compileRewrites(f *Forward, a *routev3.RouteAction, path string) (err error) {
	n := 0
	for _, set := range []bool{
		f.PrefixRewrite != "", a.GetRegexRewrite() != nil, a.GetPathRewrite() != "", a.GetPathRewritePolicy() != nil,
	} {
		if set {
			n++
		}
	}
	if n > 1 {
		return errors.New("only one of prefix_rewrite, regex_rewrite, path_rewrite and path_rewrite_policy may be set")
	}
	if f.RegexRewrite, err = c.compileRegexRewrite(path+".regex_rewrite", a.GetRegexRewrite()); err != nil {
		return wrapFieldError("regex_rewrite", err)
	}
	if p := a.GetPathRewrite(); p != "" {
		if f.PathFormat, err = c.compileFormat(path+".path_rewrite", p); err != nil {
			return wrapFieldError("path_rewrite", err)
		}
	}
	switch h := a.GetHostRewriteSpecifier().(type) {
	case *routev3.RouteAction_HostRewriteLiteral:
		f.HostRewrite = h.HostRewriteLiteral
	case *routev3.RouteAction_AutoHostRewrite:
		f.AutoHostRewrite = h.AutoHostRewrite.GetValue()
	case *routev3.RouteAction_HostRewriteHeader:
		f.HostRewriteHeader = strings.ToLower(h.HostRewriteHeader)
	case *routev3.RouteAction_HostRewritePathRegex:
		f.HostPathRegex, err = c.compileRegexRewrite(path+".host_rewrite_path_regex", h.HostRewritePathRegex)
		return wrapFieldError("host_rewrite_path_regex", err)
	case *routev3.RouteAction_HostRewrite:
		f.HostFormat, err = c.compileFormat(path+".host_rewrite", h.HostRewrite)
		return wrapFieldError("host_rewrite", err)
	}
	return nil
}

// compileRegexRewrite compiles a regular expression rewrite, whose pattern may
// match any part of a value. It returns nil if m is nil.
func (c *compiler) compileRegexRewrite(path string, m *matcherv3.RegexMatchAndSubstitute) (*RegexRewrite, error) {
	if m == nil {
		return nil, nil
	}
	re, err := regexp.Compile(m.GetPattern().GetRegex())
	if err != nil {
		return nil, wrapFieldError("pattern", err)
	}
	s, ok := xdsmatch.ConvertSubstitution(m.GetSubstitution(), re.NumSubexp())
	if !ok {
		// Envoy accepts this configuration, and RE2 then replaces nothing.
		c.warnIgnoredField(path+".substitution",
			fmt.Sprintf("%#q is malformed or refers to a group that the pattern does not have%s",
				m.GetSubstitution(), configwarning.RewriteSkipped))
		s = "${0}"
	}
	forPolicies := xdsmatch.ParseRegexRewrite(m.GetPattern().GetRegex(), m.GetSubstitution())
	return &RegexRewrite{Pattern: re, Substitution: s, forPolicies: forPolicies}, nil
}

// compileTimeouts compiles the idle timeout, maximum stream duration and gRPC
// timeout limit of a RouteAction into f.
//
// The gRPC limit normally comes from the deprecated max_grpc_timeout, which
// istiod sets equal to the route's timeout. If max_stream_duration is set,
// both are ignored, as in Envoy. The default route of Istio 1.30 and earlier
// sets it.
func (c *compiler) compileTimeouts(f *Forward, a *routev3.RouteAction, path string) {
	f.IdleTimeout = timeoutOverride(a.GetIdleTimeout())
	limit := a.GetMaxGrpcTimeout()
	if stream := a.GetMaxStreamDuration(); stream != nil {
		if a.GetTimeout().AsDuration() > 0 {
			c.warnIgnoredField(path+".timeout",
				"has no effect on a route with max_stream_duration, "+configwarning.AsInEnvoy)
		}
		f.Timeout = 0
		f.LimitsStream = true
		f.MaxStreamDuration = timeoutOverride(stream.GetMaxStreamDuration())
		limit = stream.GetGrpcTimeoutHeaderMax()
	}
	f.UseGRPCTimeout = limit != nil
	f.MaxGRPCTimeout = xdsvalue.Timeout(limit, 0)
}

// timeoutOverride converts a route timeout that overrides the connection
// manager's. It returns 0 if d is not set, and a negative value if d disables
// the timeout.
func timeoutOverride(d *durationpb.Duration) time.Duration {
	if d == nil {
		return 0
	}
	return cmp.Or(xdsvalue.Timeout(d, 0), -1)
}

func (f *Forward) compileUpgrades(list []*routev3.RouteAction_UpgradeConfig) error {
	for i, u := range list {
		token := strings.ToLower(u.GetUpgradeType())
		if _, duplicate := f.Upgrades[token]; duplicate {
			return fmt.Errorf("%s: duplicate upgrade_type %q", indexedField("upgrade_configs", i),
				u.GetUpgradeType())
		}
		if f.Upgrades == nil {
			f.Upgrades = map[string]bool{}
		}
		on := xdsvalue.ValueOr(u.GetEnabled(), true)
		f.Upgrades[token] = on
		if u.GetConnectConfig() != nil {
			if token != "connect" {
				return fmt.Errorf("%s: connect_config requires upgrade_type CONNECT, not %q",
					indexedField("upgrade_configs", i), u.GetUpgradeType())
			}
			f.TerminatesConnect = on
		}
	}
	return nil
}

func (c *compiler) compileRedirect(a *routev3.RedirectAction, path string, m *Match) (*Redirect, error) {
	r := &Redirect{
		Status:             301,
		HTTPS:              a.GetHttpsRedirect(),
		Scheme:             a.GetSchemeRedirect(),
		Host:               a.GetHostRedirect(),
		Port:               a.GetPortRedirect(),
		Path:               a.GetPathRedirect(),
		PrefixRewrite:      a.GetPrefixRewrite(),
		StripQuery:         a.GetStripQuery(),
		pathMatchToRewrite: m,
	}
	switch a.GetResponseCode() {
	case routev3.RedirectAction_FOUND:
		r.Status = 302
	case routev3.RedirectAction_SEE_OTHER:
		r.Status = 303
	case routev3.RedirectAction_TEMPORARY_REDIRECT:
		r.Status = 307
	case routev3.RedirectAction_PERMANENT_REDIRECT:
		r.Status = 308
	}
	if r.StripQuery && strings.Contains(r.Path, "?") {
		c.warnIgnoredField(path+".strip_query", "does not remove the query string in path_redirect")
	}
	var err error
	r.RegexRewrite, err = c.compileRegexRewrite(path+".regex_rewrite", a.GetRegexRewrite())
	return r, wrapFieldError("regex_rewrite", err)
}

// maxFileBodyBytes limits the size of a direct response body that is read from
// a file, because the control plane has not validated that file.
const maxFileBodyBytes = 1 << 20

func compileDirectResponse(a *routev3.DirectResponseAction) (*DirectResponse, error) {
	d := &DirectResponse{Status: int(a.GetStatus())}
	switch b := a.GetBody().GetSpecifier().(type) {
	case nil:
	case *corev3.DataSource_InlineString:
		d.Body = b.InlineString
	case *corev3.DataSource_InlineBytes:
		d.Body = string(b.InlineBytes)
	case *corev3.DataSource_EnvironmentVariable:
		v, ok := os.LookupEnv(b.EnvironmentVariable)
		if !ok {
			return nil, fmt.Errorf("body.environment_variable: %q is not set", b.EnvironmentVariable)
		}
		d.Body = v
	case *corev3.DataSource_Filename:
		info, err := os.Stat(b.Filename)
		if err == nil && (!info.Mode().IsRegular() || info.Size() > maxFileBodyBytes) {
			err = fmt.Errorf("%q must be a regular file of at most %d bytes", b.Filename, maxFileBodyBytes)
		}
		if err != nil {
			return nil, wrapFieldError("body.filename", err)
		}
		data, err := os.ReadFile(b.Filename)
		if err != nil {
			return nil, wrapFieldError("body.filename", err)
		}
		d.Body = string(data)
	}
	return d, nil
}
