//! A replicated bank. `bank ID ADDRESS...` takes the addresses of replicas 1, 2, 3 and so on.

use raftgrid_embed::{Config, Replica, Security, State, StateMachine};

#[derive(Debug, serde::Serialize, serde::Deserialize)]
struct Transfer {
    from: String,
    to: String,
    amount: u32,
}

/// All money comes from the account "mint". No other account can be overdrawn.
struct Bank;

impl StateMachine for Bank {
    type Command = Transfer;
    type Reply = Result<i64, String>;
    type Value = i64;

    fn apply(accounts: &mut State<i64>, Transfer { from, to, amount }: Transfer) -> Self::Reply {
        let left = accounts.get(&from).unwrap_or(0) - i64::from(amount);
        if left < 0 && from != "mint" {
            return Err(format!("{from} lacks {}", -left));
        }
        accounts.put(&from, &left);
        let balance = accounts.get(&to).unwrap_or(0) + i64::from(amount);
        accounts.put(&to, &balance);
        Ok(balance)
    }
}

async fn serve(bank: &Replica<Bank>, line: &str) -> Result<String, Box<dyn std::error::Error>> {
    Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["pay", from, to, amount] => {
            let transfer = Transfer { from: from.into(), to: to.into(), amount: amount.parse()? };
            format!("{to} has {}", bank.propose(transfer).await??)
        }
        ["list"] => format!("{:?}", bank.read(|accounts| accounts.range(.., 100)).await?),
        ["add", id, address] => {
            bank.add_member(id.parse()?, address).await.map(|()| "added".into())?
        }
        ["remove", id] => bank.remove_member(id.parse()?).await.map(|()| "removed".into())?,
        ["leader"] => bank.status().leader.to_string(),
        _ => "try: pay FROM TO AMOUNT | list | add ID ADDRESS | remove ID | leader".into(),
    })
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let id: u64 = args.first().ok_or("usage: bank ID ADDRESS...")?.parse()?;
    let address = args.get(id as usize).ok_or("this id has no address")?;
    let mut config =
        Config::new("bank", id, address, format!("bank-{id}"), (1..=3).zip(&args[1..]));
    config.security =
        std::env::var("BANK_CERTS").map_or(Security::SameUser, |dir| Security::mutual_tls(dir, id));
    let bank =
        futures::executor::block_on(Replica::start(config)).map_err(|error| error.to_string())?;
    for line in std::io::stdin().lines() {
        println!(
            "{}",
            futures::executor::block_on(serve(&bank, &line?))
                .unwrap_or_else(|why| format!("error: {why}"))
        );
    }
    Ok(())
}

#[cfg(test)]
mod simulation;
