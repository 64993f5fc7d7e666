package lab

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
)

// runLoadBalancers serves the cluster's Services on the node until ctx is done.
// Services of type LoadBalancer get the addresses that follow node.
func (l *Lab) runLoadBalancers(ctx context.Context, node netip.Addr) {
	last, installed := node, ""
	for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
		all, _ := l.services.services.List(labels.Everything()) // an in-memory list cannot fail
		slices.SortFunc(all, func(a, b *corev1.Service) int { return strings.Compare(string(a.UID), string(b.UID)) })
		err := l.assignLoadBalancerAddresses(ctx, all, &last)
		if rules := l.serviceRules(all); err == nil && rules != installed {
			if err = netns.RestoreIptables(rules); err == nil {
				installed = rules
			}
		}
		if err != nil && ctx.Err() == nil {
			l.logf("load balancers: %v", err)
		}
	}
}

func (l *Lab) assignLoadBalancerAddresses(ctx context.Context, all []*corev1.Service, last *netip.Addr) error {
	for _, s := range all {
		if s.Spec.Type != corev1.ServiceTypeLoadBalancer || len(s.Status.LoadBalancer.Ingress) > 0 {
			continue
		}
		*last = last.Next()
		// The node owns the address, so a port without endpoints is refused.
		if err := netns.AddAddress(uplink, netip.PrefixFrom(*last, 32)); err != nil {
			return err
		}
		s = s.DeepCopy()
		s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: last.String()}}
		client := l.KubeClient.CoreV1().Services(s.Namespace)
		if _, err := client.UpdateStatus(ctx, s, metav1.UpdateOptions{}); err != nil {
			return err
		}
	}
	return nil
}

// serviceRules returns the node's NAT table. It forwards cluster IPs and load
// balancer addresses to a random ready endpoint, and hides the addresses of
// pods from other clusters.
func (l *Lab) serviceRules(all []*corev1.Service) string {
	var b strings.Builder
	b.WriteString("*nat\n-A POSTROUTING -m conntrack --ctstate DNAT -j MASQUERADE\n")
	fmt.Fprintf(&b, "-A POSTROUTING -o %s -j MASQUERADE\n", uplink)
	for _, s := range all {
		addresses := []string{s.Spec.ClusterIP}
		for _, ingress := range s.Status.LoadBalancer.Ingress {
			addresses = append(addresses, ingress.IP)
		}
		for _, port := range s.Spec.Ports {
			endpoints := l.services.endpoints(s, port.Name)
			slices.SortFunc(endpoints, netip.AddrPort.Compare)
			for _, address := range addresses {
				if _, err := netip.ParseAddr(address); err != nil || port.Protocol != corev1.ProtocolTCP {
					continue
				}
				for i, e := range endpoints {
					fmt.Fprintf(&b, "-A PREROUTING -p tcp -d %s --dport %d -m statistic --mode random "+
						"--probability %.4f -j DNAT --to %s\n", address, port.Port, 1/float64(len(endpoints)-i), e)
				}
			}
		}
	}
	return b.String() + "COMMIT\n"
}
