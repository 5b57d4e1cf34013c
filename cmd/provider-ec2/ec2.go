package main

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"
	"github.com/aws/smithy-go"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/provider"
)

const (
	clusterTag     = "forestall:cluster"
	environmentTag = "forestall:environment"
	hostTag        = "forestall:host"
	pageSize       = 500
)

func optional(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

func perform(ctx context.Context, r provider.Request) (provider.Response, error) {
	cfg, err := config.LoadDefaultConfig(ctx, config.WithRegion(r.EC2.Region))
	if err != nil {
		return provider.Response{}, err
	}
	client := ec2.NewFromConfig(cfg, func(o *ec2.Options) {
		// Disable the AWS SDK's retries, which could hide an API call whose result is unknown. The
		// leader retries instead.
		o.Retryer = aws.NopRetryer{}
		if r.EC2.Endpoint != "" {
			o.BaseEndpoint = &r.EC2.Endpoint
		}
	})
	switch r.Action {
	case provider.Create:
		return create(ctx, client, r)
	case provider.List:
		return list(ctx, client, r)
	}
	return provider.Response{}, change(ctx, client, r)
}

func create(ctx context.Context, client *ec2.Client, r provider.Request) (provider.Response, error) {
	tags := []types.Tag{
		{Key: new(clusterTag), Value: &r.Cluster},
		{Key: new(environmentTag), Value: new(string(r.Environment))},
		{Key: new(hostTag), Value: new(string(r.Host))},
		{Key: new("Name"), Value: new(string(r.Host))},
	}
	in := &ec2.RunInstancesInput{
		MinCount: aws.Int32(1), MaxCount: aws.Int32(1), ClientToken: new(string(r.Host)),
		ImageId: &r.EC2.Image, InstanceType: types.InstanceType(r.Size.Name),
		SubnetId: optional(r.EC2.Subnet), SecurityGroupIds: r.EC2.SecurityGroups, KeyName: optional(r.EC2.KeyName),
		UserData:          new(base64.StdEncoding.EncodeToString([]byte(r.UserData))),
		MetadataOptions:   &types.InstanceMetadataOptionsRequest{HttpTokens: types.HttpTokensStateRequired},
		TagSpecifications: []types.TagSpecification{{ResourceType: types.ResourceTypeInstance, Tags: tags}, {ResourceType: types.ResourceTypeVolume, Tags: tags}},
	}
	if r.EC2.InstanceProfile != "" {
		in.IamInstanceProfile = &types.IamInstanceProfileSpecification{Name: &r.EC2.InstanceProfile}
	}
	out, err := client.RunInstances(ctx, in)
	if err != nil {
		return provider.Response{}, err
	}
	if len(out.Instances) != 1 {
		return provider.Response{}, fmt.Errorf("RunInstances returned %d instances", len(out.Instances))
	}
	return provider.Response{Instance: aws.ToString(out.Instances[0].InstanceId)}, nil
}

func list(ctx context.Context, client *ec2.Client, r provider.Request) (provider.Response, error) {
	page, err := client.DescribeInstances(ctx, &ec2.DescribeInstancesInput{
		MaxResults: aws.Int32(pageSize), NextToken: optional(r.PageToken),
		Filters: []types.Filter{
			{Name: new("tag:" + clusterTag), Values: []string{r.Cluster}},
			{Name: new("tag:" + environmentTag), Values: []string{string(r.Environment)}},
			{Name: new("instance-state-name"), Values: []string{"pending", "running", "stopping", "stopped"}},
		},
	})
	if err != nil {
		return provider.Response{}, err
	}
	out := provider.Response{Hosts: []provider.Machine{}, NextPageToken: aws.ToString(page.NextToken)}
	for _, reservation := range page.Reservations {
		for _, i := range reservation.Instances {
			tags := map[string]string{}
			for _, t := range i.Tags {
				tags[aws.ToString(t.Key)] = aws.ToString(t.Value)
			}
			if tags[clusterTag] == r.Cluster && tags[environmentTag] == string(r.Environment) && tags[hostTag] != "" {
				out.Hosts = append(out.Hosts, provider.Machine{
					Host: forestall.NodeID(tags[hostTag]), Instance: aws.ToString(i.InstanceId), Size: string(i.InstanceType),
					Stopped: i.State != nil && i.State.Name == types.InstanceStateNameStopped,
				})
			}
		}
	}
	return out, nil
}

// change stops, starts or terminates the instance that has the request's tags and ID.
func change(ctx context.Context, client *ec2.Client, r provider.Request) error {
	all, err := provider.Func(func(ctx context.Context, _ *forestall.HostProvider, r provider.Request) (provider.Response, error) {
		return list(ctx, client, r)
	}).ListAll(ctx, nil, r)
	var ids []string
	for _, m := range all {
		if m.Host == r.Host && (r.Instance == "" || m.Instance == r.Instance) {
			ids = append(ids, m.Instance)
		}
	}
	switch {
	case err != nil, len(ids) == 0 && r.Action == provider.Destroy:
	case len(ids) == 0:
		err = fmt.Errorf("no instance has the tags of host %s", r.Host)
	case r.Action == provider.Stop:
		_, err = client.StopInstances(ctx, &ec2.StopInstancesInput{InstanceIds: ids})
	case r.Action == provider.Start:
		_, err = client.StartInstances(ctx, &ec2.StartInstancesInput{InstanceIds: ids})
	case r.Action == provider.Destroy:
		_, err = client.TerminateInstances(ctx, &ec2.TerminateInstancesInput{InstanceIds: ids})
	default:
		err = fmt.Errorf("unknown action %q", r.Action)
	}
	return err
}

func classify(err error) *provider.Error {
	api, ok := errors.AsType[smithy.APIError](err)
	if !ok {
		return &provider.Error{Code: provider.Failed, Message: err.Error()}
	}
	code := api.ErrorCode()
	out := &provider.Error{Code: provider.Failed, Message: code + ": " + api.ErrorMessage()}
	if _, throttled := retry.DefaultThrottleErrorCodes[code]; throttled {
		out.Code = provider.Throttled
	} else if strings.HasPrefix(code, "Insufficient") || strings.HasSuffix(code, "LimitExceeded") {
		out.Code = provider.Exhausted
	}
	return out
}
