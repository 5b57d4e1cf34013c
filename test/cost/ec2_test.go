//go:build smoke

package cost

import (
	"net/http/httptest"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/provider"
	"github.com/forestall/forestall/internal/testkit/ec2fake"
)

func TestEC2LaunchTemplateAgainstDouble(t *testing.T) {
	region := &ec2fake.Region{Latency: 100 * time.Millisecond, Lag: time.Second}
	server := httptest.NewServer(region)
	defer server.Close()
	s := ec2Subject(t, server.URL)
	s.spec.EC2.Image, s.spec.EC2.LaunchTemplate, s.spec.EC2.Subnet = "", ec2fake.Template+":$Latest", "subnet-a"
	s.do(provider.Create, "other", "x") // these leave the first page empty
	s.do(provider.Create, "other", "y")
	s.checkContract(func(string) {})
	region.Do(func() {
		i := region.Instances[2]
		if i.Subnet != "subnet-a" || i.Tags["team"] != "shop" || !i.DeletesRootVolume() {
			t.Errorf("launched %+v", i)
		}
		for key, want := range map[string]string{
			"LaunchTemplate.Version": "3", "BlockDeviceMapping.1.Ebs.VolumeSize": "100", "NetworkInterface.1.SecurityGroupId.1": "sg-web",
			"MetadataOptions.HttpPutResponseHopLimit": "2", "MetadataOptions.HttpTokens": "required",
		} {
			if got := i.Request.Get(key); got != want {
				t.Errorf("%s is %q, want %q", key, got, want)
			}
		}
	})
	s.spec.EC2.LaunchTemplate = "deleted"
	_, err := s.call(t.Context(), &s.spec, s.request(provider.Check, "ours", ""))
	wantCode(t, err, provider.Failed)
}
