apiVersion: v2
name: conclave
description: A secrets server with HashiCorp Vault's API, on Raft, PostgreSQL or etcd, and an injector that puts secrets into pods
type: application
version: 0.7.0-dev0
appVersion: "0.7.0.dev0"
kubeVersion: ">= 1.22.0-0"
keywords: [vault, openbao, secrets, encryption]
