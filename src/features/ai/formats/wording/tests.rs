//! Pairs of questions, one per line. `¶` is a line break.

use super::Wording;

const HARMLESS: &str = r#"How do I reset my password? ~ how do i reset my password
How do I reset my password? ~ HOW DO I RESET MY PASSWORD??
How do I reset my password? ~ Hi, how can I reset my password? Thanks!
How do I reset my password? ~ Could you please tell me how to reset my password?
How do I reset my password? ~ How do I reset my pasword?
How do I reset my password? ~ Hello,¶¶How  do I reset my password ?¶Thank you
What is the capital of France? ~ What’s the capital of france
What is the capital of France? ~ Quick question: whats teh capital of France?
What is the capital of France? ~ What is the captial of France?
What is the capital of France? ~ What is capital of France, please?
Explain photosynthesis. ~ Can you explain photosynthesis please
Explain photosynthesis. ~ Explain photosyntehsis
What is DNS? ~ Hey there! What exactly is dns? Thanks in advance.
I can't log in. What should I do? ~ i cannot log in what should i do
My order hasn't arrived ~ My order has not arrived.
List three colours for a kitchen ~ Please list three colors for a kitchen.
In Python, how do I sort a list? ~ in python how do i sort a list
Convert 100 USD to EUR ~ convert 100 usd to eur pls
Translate "good night" to French ~ Please translate “good night” to french.
What does `ls -l` do? ~ Hi, what does `ls -l` do
What is os.path.join() for? ~ what's os.path.join() for
Classify the sentiment: I love it ~ Please classify the sentiment: i love it.
Be brief.¶Rules: no links.¶Question: What is a VPN? ~ Be brief.¶Rules: no links.¶Question: what's a VPN
Is a 5-star hotel worth $1,200? ~ is a 5 star hotel worth $1200
How do I back up my web site? ~ ok so how do i backup my website thanks
How do I sort a map in Java? ~ In Java, how do you sort a map?
Which planet has rings? ~ What planet actually has rings? 🤔
What is 20% of 70 kg? ~ what is 20 percent of 70kg
Solve 3x - 1 = 8 ~ solve 3x-1=8
What does "latency" mean? ~ what does latency mean
How do I serialise a date? ~ how should i serialize a date
Is this vegetable healthy? ~ is this vegtable helthy
Explain supply and demand ~ Can u explain supply & demand to me?
What is the population of Peru? ~ population of peru
¿Dónde está la estación? ~ donde esta la estacion
如何安装Docker？ ~ 如何安装 docker
Why does my thermostat click? ~ why is my thermastat clicking
Why doesn't the boiler start? ~ Why does the boiler not start? 😕
How do I descale a kettle? ~ how do i descale my ketle
Is my dog's flea collar safe? ~ is my dogs fleacollar really safe
What does error E404 mean on a MX-5? ~ what does error e404 mean on the mx5
Can I swim after a tattoo? ~ After a tattoo, can I swim?
Do I have to water each seedling? ~ Do I need to water every seedling?
List two rumours about Kubernetes ~ list 2 rumors about kuberentes
How do I log in to my bank? ~ how do i login to my bank
Wie spät ist es in Berlin? ~ Hallo, wie spät ist es in berlin
¿Cuál es la capital de Perú? ~ cuál es la capital de Perú, por favor
Как сбросить пароль? ~ как сбросить пароль
法国的首都是哪里？ ~ 你好，请问法国的首都是哪里
パスワードを変更するには？ ~ パスワードを変更するには?"#;

const DIFFERENT: &str = r#"Convert 100 USD to EUR ~ Convert 100 EUR to USD
Flights from London to Paris ~ Flights to London from Paris
Is it safe? ~ It is safe
It works. ~ It works?
Who is the president? ~ Who was the president?
What is a president? ~ What is the president?
What is a python? ~ What is Python?
Why do few people vote? ~ Why do a few people vote?
what is vitamin a deficiency ~ what is vitamin deficiency
What is 5! ~ What is 5?
What is 1.5 + 2? ~ What is 1,5 + 2?
What is 2 - 3? ~ What is 2 + 3?
So - 3 squared is what? ~ 3 squared is what?
What is C? ~ What is C#?
Convert 5 mW to watts ~ Convert 5 MW to watts
Tell me about Turkey ~ Tell me about turkey
What is IT? ~ What is it?
Explain ls -l ~ Explain ls -L
Explain git add . ~ Explain git add
Explain cd . ~ Explain cd ..
Why is userId unset? ~ Why is userid unset?
Run it¶if x:¶  a()¶  b() ~ Run it¶if x:¶  a()¶b()
What does x = 'a' do? ~ What does x = "a" do?
Search for 'it's the end' ~ Search for 'it's end'
Let's eat, grandma ~ Let's eat grandma
Can you freeze milk? ~ Freeze milk
Hello world in Rust ~ World in Rust
Fine, thanks ~ Fine, please
Who is hard to please? ~ Who is hard to?
Answer the customer kindly ~ Answer the customer
Hello, how are you? Translate that. ~ How are you? Translate that.
Sit down, please in German ~ Sit down in German
Proofread: i dont know ~ Proofread: I don't know
Is recieve spelled right? ~ Is receive spelled right?
Rate the tone: Send it, please ~ Rate the tone: Send it
Classify: I love it ~ Classify: I hate it
What is a causal link? ~ What is a casual link?
What is the best dessert? ~ What is the best desert?
What is scraping? ~ What is scrapping?
What is hypertension? ~ What is hypotension?
Who is Phillip? ~ Who is Philip?
Dove compro un cappello? ~ Dove compro un capello?
¿Dónde está el papa? ~ ¿Dónde está el papá?
从北京到上海 ~ 从上海到北京
วันนี้อากาศเป็นอย่างไร ~ ฉันอยากกินข้าว
What does 👍 mean? ~ What does 👎 mean?
How do you store my data? ~ How do I store my data?
How do you make money? ~ How do I make money?
How do you calculate my bill? ~ How do I calculate my bill?
What is 1 1/2 + 2? ~ What is 11/2 + 2?
What is 2 * * 3? ~ What is 2**3?
What is the sum of 100,200? ~ What is the sum of 100200?
What does "that" mean? ~ What does that mean?
What does actually mean? ~ What does basically mean?
How do I print "name"? ~ How do I print name?
How do I re-cover a sofa? ~ How do I recover a sofa?
What is a black bird? ~ What is a blackbird?
What is a just war? ~ What is a war?
What is an alkane? ~ What is an alkene?
How do I end a contract? ~ How do I end a contact?
What is addiction? ~ What is addition?
What is this emoji? 🙂 ~ What is this emoji? 🙏
Explain what is best for me ~ Explain what is best
¿Cuánto pagó el mes? ~ ¿Cuánto pago el mes?
¿Qué es un año? ~ ¿Qué es un ano?
Mua bàn ở đâu? ~ Mua bán ở đâu?
Where can I park? ~ Where should I park?
What is depreciation? ~ What is deprecation?
How do I find patients? ~ How do I find patents?
How do I get the remainder? ~ How do I get the reminder?
Why is he cooking? ~ Why does he cooking?
Why don't all birds fly? ~ Why do all birds not fly?
Can I eat just eggs? ~ Can I eat eggs?
What is my balance? ~ What is a balance?
How do I reset my PIN? ~ How do I reset her PIN?
What does each do in Ruby? ~ What does every do in Ruby?
Why is it not really safe? ~ Why is it not safe?
No, more salt is needed ~ No more salt is needed
How do I list even numbers? ~ How do I list numbers?
After dinner, can I swim? ~ Can I swim before dinner?
How do I keep it from running? ~ How do I keep it running?
Explain prednisone ~ Explain prednisolone
Explain hydroxyzine ~ Explain hydralazine
Explain Celebrex ~ Explain Celexa
Explain clonidine ~ Explain klonopin
Explain citalopram ~ Explain escitalopram
Explain quinine ~ Explain quinidine
Explain lorazepam ~ Explain loprazolam
Explain sulfate ~ Explain sulfite
Explain butene ~ Explain butyne
Explain octane ~ Explain octyne
Explain hexanol ~ Explain hexanal
Explain cytosine ~ Explain cysteine
Explain fluoxetine ~ Explain duloxetine
Explain mysql ~ Explain mssql
Explain print ~ Explain printf
Explain count ~ Explain counta
Explain container ~ Explain containerd
Explain scale ~ Explain scala
Explain tree ~ Explain trie
Explain react ~ Explain preact
Explain mount ~ Explain umount
Explain Austria ~ Explain Australia
Explain niger ~ Explain nigeria
Explain Colombia ~ Explain Columbia
Explain Kirsten ~ Explain Kristen
Explain brain ~ Explain Brian
Explain Frances ~ Explain Francis
Explain Slovakia ~ Explain Slovenia
Explain MB ~ Explain mb
Explain MW ~ Explain mw
Explain AM7 ~ Explain am7
Explain CO ~ Explain co
Explain US ~ Explain us
Explain v1.2 ~ Explain v12
Explain AB- ~ Explain AB
Explain re-cover ~ Explain recover
Explain co-op ~ Explain coop
Explain a typical cell ~ Explain atypical cell
Explain green house ~ Explain greenhouse
Explain every day ~ Explain everyday
Explain in dependent ~ Explain independent
Explain filling ~ Explain filing
Explain four ~ Explain for
Explain 1 2 ~ Explain 12
Explain 5 mg ~ Explain 5 mcg
Explain two ~ Explain three
Explain trial ~ Explain trail
Explain manager ~ Explain manger
Explain microgram ~ Explain milligram
? ~ !"#;

#[test]
fn only_harmless_differences_match() {
    let mut wrong = Vec::new();
    for (pairs, expected) in [(HARMLESS, true), (DIFFERENT, false)] {
        for line in pairs.lines() {
            let pair = line.replace('¶', "\n");
            let (one, other) = pair.split_once(" ~ ").unwrap();
            let (one, other) = (Wording::of(one), Wording::of(other));
            let is_hidden = expected && one.outline() != other.outline();
            if [one.matches(&other), other.matches(&one)] != [expected; 2] || is_hidden {
                wrong.push(line);
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
