package envoyfilter

import (
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestPinCommand(t *testing.T) {
	const annotate = "kubectl annotate gateway.gateway.networking.k8s.io w -n shop 'proxy.istio.io/config="
	for _, c := range []struct{ gateway, want string }{
		{`{}`, annotate + `{"proxyMetadata":{"ISTIO_META_ISTIO_VERSION":"1.27.9"}}'`},
		{
			`metadata: {annotations: {proxy.istio.io/config: "concurrency: 2\nproxyMetadata: {A: b}"}}`,
			annotate + `{"concurrency":2,"proxyMetadata":{"A":"b","ISTIO_META_ISTIO_VERSION":"1.27.9"}}' --overwrite`,
		},
		{
			`spec: {infrastructure: {annotations: {team: shop}}}`,
			`kubectl patch gateway.gateway.networking.k8s.io w -n shop --type merge -p '{"spec":{"infrastructure":{"annotations":` +
				`{"proxy.istio.io/config":"{\"proxyMetadata\":{\"ISTIO_META_ISTIO_VERSION\":\"1.27.9\"}}"}}}}'`,
		},
		{
			`spec: {addresses: [{type: Hostname}]}`,
			"set proxyMetadata.ISTIO_META_ISTIO_VERSION to 1.27.9 in the Helm values",
		},
	} {
		var g Gateway
		testutil.NoError(t, yaml.Unmarshal([]byte(c.gateway), &g))
		g.Metadata.Name = "w"
		g.Metadata.Namespace = "shop"
		if got := g.PinCommand(kubectl.DefaultCommand, "1.27.9"); got != c.want {
			t.Errorf("PinCommand for %s:\n got %s\nwant %s", c.gateway, got, c.want)
		}
	}
}
