package manifest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func readChains(t *testing.T, text string) []FilterChain {
	set, err := Read([]SourceFile{{Name: "dump.json", Data: []byte(text)}}, Options{})
	testutil.NoError(t, err)
	return set.FilterChains
}

func TestChainStates(t *testing.T) {
	const (
		a          = `{"name": "a", "filters": [], "metadata": {"x": 1, "y": 2}}`
		aReordered = `{"metadata": {"y": 2, "x": 1}, "name": "a", "filters": []}`
		aChanged   = `{"name": "a", "filters": [], "metadata": {"x": 1, "y": 3}}`
		b          = `{"name": "b", "filters": []}`
	)
	state := func(name string, chains ...string) string {
		return fmt.Sprintf(`, %q: {"listener": {"name": "l", "filter_chains": [%s]}}`, name, strings.Join(chains, ","))
	}
	for name, test := range map[string]struct {
		states string
		want   []ChainState
	}{
		"only active":   {state("active_state", a, b), []ChainState{ChainActive, ChainActive}},
		"only warming":  {state("warming_state", a), []ChainState{ChainWaiting}},
		"absent":        {state("active_state", b) + state("warming_state", a, b), []ChainState{ChainActive, ChainWaiting}},
		"changed":       {state("activeState", a, b) + state("warmingState", aChanged, b), []ChainState{ChainOutdated, ChainActive}},
		"other order":   {state("active_state", a, b) + state("warming_state", b, aReordered), []ChainState{ChainActive, ChainActive}},
		"being removed": {state("active_state", a, b) + state("warming_state", b), []ChainState{ChainActive, ChainActive}},
	} {
		var got []ChainState
		for _, c := range readChains(t, `{"configs": [{"@type": "x/DynamicListener"`+test.states+`}]}`) {
			got = append(got, c.State)
			if _, err := c.Compile(); (err != nil) != (c.State == ChainWaiting) {
				t.Errorf("%s: compiling %s in the state %d returned %v", name, c.Name, c.State, err)
			}
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: the states are %v, want %v", name, got, test.want)
		}
	}
}

func TestOverriddenFilter(t *testing.T) {
	const dump = `{"configs": [
{"@type": "x/envoy.admin.v3.ListenersConfigDump", "static_listeners": [{"listener": {"filter_chains": [{"filters": [{"typed_config": {
  "@type": "x/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager", %s,
  "http_filters": [{"name": "own", "typed_config": {"@type": "x/envoy.extensions.filters.http.rbac.v3.RBAC"}}]}}]}]}}]},
{"@type": "x/envoy.admin.v3.RoutesConfigDump", "dynamic_route_configs": [
  {"route_config": {"name": "plain"}}, {"route_config": {"name": "patched", "typed_per_filter_config": {"own": {}}}}]}]}`
	for settings, want := range map[string]string{
		`"route_config": {"typed_per_filter_config": {"envoy.filters.http.cors": {}}}`:      "",
		`"route_config": {"typed_per_filter_config": {"envoy.filters.http.ext_authz": {}}}`: "",
		`"route_config": {"typed_per_filter_config": {"envoy.filters.http.rbac": {}}}`:      "own",
		`"routeConfig": {"virtualHosts": [{"routes": [{"route": {"weightedClusters": {"clusters": [
  {"typedPerFilterConfig": {"own": {"disabled": true}}}]}}}]}]}`: "own",
		`"rds": {"route_config_name": "plain"}`:                  "",
		`"rds": {"route_config_name": "patched"}`:                "own",
		`"upgrade_configs": [{"upgrade_type": "websocket"}]`:     "",
		`"upgrade_configs": [{"filters": [{"name": "router"}]}]`: "own",
	} {
		c := readChains(t, fmt.Sprintf(dump, settings))[0]
		if _, err := c.Compile(); c.OverriddenFilter != want || (err != nil) != (want != "") {
			t.Errorf("%s: the overridden filter is %q and compiling returned %v, want the filter %q", settings, c.OverriddenFilter, err, want)
		}
	}
}
