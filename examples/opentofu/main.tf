# One host on EC2. For another cloud, replace the provider and the resource, and keep
# the variables and the output.
terraform {
  required_providers {
    aws = { source = "hashicorp/aws" }
  }
}

# provider.sh sets these.
variable "cluster" { type = string }
variable "environment" { type = string }
variable "host" { type = string }
variable "size" { type = string }
variable "running" { type = bool }
variable "user_data" {
  type      = string
  sensitive = true
}

# Set these in terraform.tfvars.
variable "region" { type = string }
variable "image" { type = string }

provider "aws" {
  region = var.region
}

resource "aws_instance" "host" {
  ami           = var.image
  instance_type = var.size
  user_data     = var.user_data
  tags = {
    Name                    = var.host
    "forestall:cluster"     = var.cluster
    "forestall:environment" = var.environment
    "forestall:host"        = var.host
  }
  lifecycle {
    ignore_changes = all # stopping or starting a host must never replace it
  }
}

resource "aws_ec2_instance_state" "host" {
  instance_id = aws_instance.host.id
  state       = var.running ? "running" : "stopped"
}

output "instance" {
  value = aws_instance.host.id
}
