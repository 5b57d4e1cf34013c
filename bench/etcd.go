package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/forestall/forestall/internal/host/local"
)

// writer sets one key to a number.
type writer func(ctx context.Context, key string, n int64) error

// withEtcd runs f against the leader of a three-member etcd cluster with default
// settings, which means without TLS.
func withEtcd(ctx context.Context, program, dir string, f func(writer) error) error {
	ports, err := local.Ports(6)
	if err != nil {
		return err
	}
	members := fmt.Sprintf("etcd0=http://%s,etcd1=http://%s,etcd2=http://%s", ports[3], ports[4], ports[5])
	for i := range 3 {
		name, client, peer := fmt.Sprint("etcd", i), "http://"+ports[i], "http://"+ports[3+i]
		p := &local.Process{Name: name, Log: filepath.Join(dir, name+".log"), Args: []string{
			program, "--name", name, "--data-dir", filepath.Join(dir, name), "--initial-cluster", members,
			"--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
		}}
		if err := p.Start(); err != nil {
			return err
		}
		defer p.Kill()
	}
	leader := 0
	if err := local.Until(ctx, time.Minute, "etcd leader", func(context.Context) (bool, error) {
		leader = (leader + 1) % 3
		resp, err := http.Get("http://" + ports[leader] + "/metrics")
		if err != nil {
			return false, err
		}
		body, err := io.ReadAll(resp.Body)
		return bytes.Contains(body, []byte("\netcd_server_is_leader 1")), errors.Join(err, resp.Body.Close())
	}); err != nil {
		return err
	}
	conn, err := grpc.NewClient(ports[leader], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	err = f(func(ctx context.Context, key string, n int64) error {
		// Any has the same encoding as etcd's PutRequest with a key and a value.
		return conn.Invoke(ctx, "/etcdserverpb.KV/Put", &anypb.Any{TypeUrl: key, Value: strconv.AppendInt(nil, n, 10)}, &emptypb.Empty{})
	})
	return errors.Join(err, conn.Close())
}
