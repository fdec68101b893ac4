// Shop reads a secret, and queries PostgreSQL with accounts that it replaces before they expire.
// docs/guides/clients/go.md shows how to run it.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	vault "github.com/hashicorp/vault/api"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

type credentials struct{ apiKey, user, password string }

type shop struct {
	client       *vault.Client
	pool         *pgxpool.Pool
	current      atomic.Pointer[credentials]
	token, lease context.Context // Each ends when it is time for a new one.
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	s := &shop{client: must(vault.NewClient(nil))} // It reads VAULT_ADDR and VAULT_CACERT.
	config := must(pgxpool.ParseConfig(""))        // It reads PGHOST and PGDATABASE.
	config.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
		current := s.current.Load()
		c.User, c.Password = current.user, current.password
		return nil
	}
	s.pool = must(pgxpool.NewWithConfig(ctx, config))
	if err := s.refresh(ctx); err != nil {
		log.Fatal(err)
	}
	go s.keepFresh(ctx)

	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		s.work()
	}
	s.pool.Close()
	// Revoking the token also drops its database account.
	if err := s.client.Auth().Token().RevokeSelf(""); err != nil {
		log.Fatal(err)
	}
}

// work stands for your application. It can use s.pool and s.current.Load().apiKey.
func (s *shop) work() {
	var count int
	if err := s.pool.QueryRow(context.Background(), "SELECT count(*) FROM products").Scan(&count); err != nil {
		log.Printf("query failed: %v", err)
		return
	}
	log.Printf("%d products", count)
}

func (s *shop) keepFresh(ctx context.Context) {
	for <-s.lease.Done(); ctx.Err() == nil; <-s.lease.Done() {
		if err := s.refresh(ctx); err != nil {
			log.Printf("will retry: %v", err)
			time.Sleep(2 * time.Second)
		}
	}
}

// refresh logs in if necessary, reads the secret, and moves the pool to a new account.
func (s *shop) refresh(ctx context.Context) error {
	if s.token == nil || s.token.Err() != nil {
		login, err := s.login(ctx)
		if err != nil {
			return err
		}
		s.client.SetToken(login.Auth.ClientToken)
		s.token = s.renew(ctx, login)
	}
	secret, err := s.client.KVv2("secret").Get(ctx, "shop/config")
	if err != nil {
		return err
	}
	apiKey, ok := secret.Data["api_key"].(string)
	if !ok {
		return errors.New("secret/shop/config has no api_key")
	}
	account, err := s.client.Logical().ReadWithContext(ctx, "database/creds/reader")
	if err != nil || account == nil {
		return fmt.Errorf("no database account: %w", cmp.Or(err, vault.ErrSecretNotFound))
	}
	s.lease = s.renew(s.token, account) // A lease ends with the token that created it.
	s.current.Store(&credentials{apiKey, account.Data["username"].(string), account.Data["password"].(string)})
	s.pool.Reset() // Running queries finish on their old connections.
	log.Printf("using the account %s", account.Data["username"])
	return nil
}

func (s *shop) login(ctx context.Context) (*vault.Secret, error) {
	method := cmp.Or(os.Getenv("VAULT_AUTH_METHOD"), "approle")
	data := map[string]any{"role_id": os.Getenv("VAULT_ROLE_ID"), "secret_id": os.Getenv("VAULT_SECRET_ID")}
	if method == "kubernetes" {
		jwt, err := os.ReadFile(os.Getenv("VAULT_JWT_FILE")) // Kubernetes replaces it regularly.
		if err != nil {
			return nil, err
		}
		data = map[string]any{"role": "shop", "jwt": string(jwt)}
	}
	return s.client.Logical().WriteWithContext(ctx, "auth/"+method+"/login", data)
}

// renew keeps a token or a lease alive. The returned context ends shortly before that is no longer possible.
func (s *shop) renew(parent context.Context, secret *vault.Secret) context.Context {
	watcher := must(s.client.NewLifetimeWatcher(&vault.LifetimeWatcherInput{Secret: secret}))
	ctx, cancel := context.WithCancel(parent)
	context.AfterFunc(ctx, watcher.Stop)
	go func() {
		defer cancel()
		watcher.Start() // It retries failed renewals while there is time.
	}()
	return ctx
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
